import Admission
import Authorization
import ClusterModel
import ContentStore
import Foundation
import Glibc
import GoFormats
import HTTP
import HTTPServing
import Interfaces
import OCI
import SavedImages
import Synchronization
import Tasks
import Testing
import Wire

@testable import Cluster
@testable import ClusterCache
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Pulls over HTTP from real nodes.
@Suite(.serialized, .timeLimit(.minutes(2))) struct RegistryAPITests {
    /// An index with one manifest and its attestation, whose layer is large enough to be sent while it arrives.
    private struct Sample {
        let content = Array([[UInt8]](repeating: Array(0..<251), count: 24_000).joined())
        var blobs: [Descriptor] = []
        var layer: Descriptor { blobs[0] }
        var manifest: Descriptor { blobs[2] }
        var attestation: Descriptor { blobs[3] }
        var root: Descriptor { blobs[4] }
        var layerPath: String { "team/app/blobs/\(layer.digest)" }

        init(savedAt node: Node, tags: [String] = ["1"], scope: CacheScope = .root) async throws {
            func put(_ type: String, _ bytes: [UInt8]) throws -> Descriptor {
                Descriptor(mediaType: type, digest: try node.stores.blobs.put(bytes), size: Int64(bytes.count))
            }
            let (layer, config) = (try put(MediaType.ociLayer, content), try put(MediaType.ociConfig, Array("{}".utf8)))
            let manifest = try put(MediaType.ociManifest, JSONValue(["config": config, "layers": [layer]]).compact)
            let fields = JSONValue([
                "artifactType": "application/vnd.a+json", "config": config, "subject": manifest,
                "annotations": JSONValue(["k": "v"]),
            ])
            let attestation = try put(MediaType.ociManifest, fields.compact)
            let root = try put(MediaType.ociIndex, JSONValue(["manifests": [manifest, attestation]]).compact)
            let all = [layer, config, manifest, attestation, root]
            blobs = all
            _ = try await node.savedImages.save(
                tags.map {
                    SavedImage(
                        scope: scope, repository: "team/app", tag: $0, root: root, blobs: all, build: "b",
                        isSecret: false, created: 0, expires: 0)
                })
        }
    }

    private struct Reply {
        let head: HTTPResponse
        let body: [UInt8]
        var json: JSONValue? { JSONValue(parsing: body) }
        var failure: String { "\(head.status) \(json?["errors"]?.elements?.first?["code"]?.string ?? "")" }
    }

    /// A client of a node's registry; the `Authorization` header stands for the reader's scope.
    private struct Puller {
        let url: String
        let client: HTTPClient

        func begin(
            _ path: String, _ method: String = "GET", _ headers: [String: String] = [:]
        ) async throws
            -> HTTPResponse
        {
            var request = HTTPRequest(method, url: url + path)
            for (name, value) in headers { request.set(name, value) }
            return try await client.send(request)
        }

        func get(_ path: String, _ method: String = "GET", _ headers: [String: String] = [:]) async throws -> Reply {
            let head = try await begin(path, method, headers)
            return Reply(head: head, body: try await head.bytes(upTo: 1 << 30) ?? [])
        }
    }

    private static func pulling(from node: Node, _ body: (Puller) async throws -> Void) async throws {
        let descriptor = socket(AF_INET, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        var address = sockaddr_in()
        (address.sin_family, address.sin_addr.s_addr) = (sa_family_t(AF_INET), inet_addr("127.0.0.1"))
        var length = socklen_t(MemoryLayout<sockaddr_in>.size)
        withUnsafeMutablePointer(to: &address) {
            $0.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                _ = (bind(descriptor, $0, length), listen(descriptor, 1024), getsockname(descriptor, $0, &length))
            }
        }
        var limits = HTTPServerLimits()
        (limits.connectionsMax, limits.downloadsMax) = (512, 256)
        let routes = DistributionRoutes(index: node.savedImages, blobs: node.imageBackend.savedBlobs)
        let server = try HTTPServer(
            listening: descriptor, access: .loopback, passwordPaths: DistributionRoutes.paths, limits: limits
        ) { request in
            await routes.respond(request) { _ in
                CacheScope(request.headers["authorization"] ?? "").map(PullAccess.allowed) ?? .unauthorized("log in")
            }
        }
        var clientLimits = HTTPLimits()
        clientLimits.connectionsPerHostMax = 256
        let client = HTTPClient(limits: clientLimits)
        defer { client.shutdown() }
        var failure: (any Error)?
        do { try await body(Puller(url: "http://127.0.0.1:\(address.sin_port.bigEndian)/v2/", client: client)) } catch {
            failure = error
        }
        await server.stop()
        if let failure { throw failure }
    }

    /// Pulls from the one of three nodes that is no holder.
    ///
    /// `first` replaces the holder that gets the first request for a blob. The body gets the number of such requests.
    private static func pullingThroughThirdNode(
        first: (@Sendable (any PeerStream, Sample) async throws -> Void)? = nil,
        _ body: @Sendable (Puller, Sample, _ holders: [Node], _ requests: () -> Int) async throws -> Void
    ) async throws {
        try await TestCluster.with(3) { cluster in
            let sample = try await Sample(savedAt: cluster.nodes[0])
            let holders = cluster.nodes.filter { $0.stores.blobs.contains(sample.layer.digest) }
            let third = try #require(cluster.nodes.first { !$0.stores.blobs.contains(sample.layer.digest) })
            let requests = Mutex(0)
            let count: @Sendable (Int) -> Int = { more in
                requests.withLock { requests in
                    requests += more
                    return requests
                }
            }
            for holder in holders {
                await holder.interceptPeerCalls { [server = holder.server] service, peer, stream in
                    guard service == PeerService.image.name, count(1) == 1, let first else {
                        return await server.serve(service, from: peer, stream)
                    }
                    _ = try? await stream.receive()
                    do { try await first(stream, sample) } catch { stream.reset() }
                }
            }
            try await pulling(from: third) { puller in try await body(puller, sample, holders) { count(0) } }
        }
    }

    private static func send(_ bytes: ArraySlice<UInt8>, on stream: any PeerStream) async throws {
        for start in stride(from: bytes.startIndex, to: bytes.endIndex, by: 1 << 18) {
            try await stream.send(ShareMessage.data(Data(bytes[start...].prefix(1 << 18))).proto)
        }
    }

    @Test func `manifests and blobs are served by tag, digest and range`() async throws {
        try await Self.pullingThroughThirdNode { puller, sample, _, _ in
            #expect(try await puller.get("").head.status == 200)
            let expected = [
                ("manifests/1?ns=a.test", sample.root, MediaType.ociIndex),
                ("manifests/\(sample.manifest.digest)", sample.manifest, MediaType.ociManifest),
                ("blobs/\(sample.layer.digest)", sample.layer, "application/octet-stream"),
            ]
            for (path, blob, type) in expected {
                for method in ["HEAD", "GET", "GET"] {
                    let reply = try await puller.get("team/app/" + path, method)
                    let headers = ["Content-Type", "Content-Length", "Docker-Content-Digest"].map(reply.head.header)
                    #expect(reply.head.status == 200 && headers == [type, "\(blob.size)", "\(blob.digest)"])
                    #expect(method == "HEAD" ? reply.body.isEmpty : Digest.of(reply.body) == blob.digest)
                }
            }
            let part = try await puller.get(sample.layerPath, "GET", ["Range": "bytes=5-7"])
            #expect(part.head.status == 206 && part.body == [5, 6, 7])
            #expect(part.head.header("Content-Range") == "bytes 5-7/\(sample.layer.size)")
            let changed = try await puller.get(sample.layerPath, "GET", ["Range": "bytes=5-7", "If-Range": "\"a\""])
            #expect(changed.head.status == 200)
            let outside = try await puller.get(sample.layerPath, "GET", ["Range": "bytes=\(sample.layer.size)-"])
            #expect(outside.failure == "416 SIZE_INVALID")
            #expect(outside.head.header("Content-Range") == "bytes */\(sample.layer.size)")
        }
    }

    @Test func `tags and referrers are listed`() async throws {
        try await TestCluster.with(1) { cluster in
            let sample = try await Sample(savedAt: cluster.nodes[0], tags: ["b", "C", "a"])
            try await Self.pulling(from: cluster.nodes[0]) { puller in
                let pages: [(query: String, tags: [String], next: String?)] = [
                    ("", ["C", "a", "b"], nil), ("n=2", ["C", "a"], "n=2&last=a"), ("n=2&last=a", ["b"], nil),
                    ("n=0", [], nil), ("n=3", ["C", "a", "b"], nil), ("last=C", ["a", "b"], nil),
                ]
                for (query, tags, next) in pages {
                    let reply = try await puller.get("team/app/tags/list?" + query)
                    #expect(reply.json == JSONValue(["name": "team/app", "tags": tags]))
                    #expect(reply.head.header("Link") == next.map { "</v2/team/app/tags/list?\($0)>; rel=\"next\"" })
                }
                let path = "team/app/referrers/\(sample.manifest.digest)"
                let lists = [
                    (path, 1), (path + "?artifactType=application%2Fvnd.a%2Bjson", 1), (path + "?artifactType=b", 0),
                    ("team/app/referrers/\(sample.root.digest)", 0), ("other/referrers/\(sample.manifest.digest)", 0),
                ]
                for (path, count) in lists {
                    let reply = try await puller.get(path)
                    #expect(reply.head.status == 200 && reply.head.header("Content-Type") == MediaType.ociIndex)
                    #expect(reply.head.header("OCI-Filters-Applied") == (path.contains("?") ? "artifactType" : nil))
                    #expect(reply.json?["manifests"]?.elements?.count == count)
                }
                let entry = try await puller.get(path).json?["manifests"]?.elements?.first
                #expect(entry?["digest"]?.string == sample.attestation.digest.description)
                #expect(entry?["annotations"]?["k"]?.string == "v")
            }
        }
    }

    @Test func `unknown, hidden and foreign content is not found, and uploads are refused`() async throws {
        let pattern = try #require(ScopePattern("shop"))
        try await TestCluster.with(1, change: { $0.scopes.tables[pattern, default: .init()].sharesSavedImages = true })
        { cluster in
            let node = cluster.nodes[0]
            let sample = try await Sample(savedAt: node, scope: try #require(CacheScope("shop")))
            let (stranger, shop) = (try node.stores.blobs.put([1]), ["Authorization": "shop/pr"])
            try await Self.pulling(from: node) { puller in
                let missing = [
                    "team/app/manifests/2": "MANIFEST", "team/app/manifests/\(sample.layer.digest)": "MANIFEST",
                    "team/app/blobs/\(stranger)": "BLOB", "other/blobs/\(sample.layer.digest)": "BLOB",
                    "other/tags/list": "NAME",
                ]
                for (path, code) in missing {
                    #expect(try await puller.get(path, "GET", shop).failure == "404 \(code)_UNKNOWN")
                    #expect(try await puller.get(path, "HEAD", shop).head.status == 404)
                }
                for path in [sample.layerPath, "team/app/manifests/1", "team/app/tags/list"] {
                    #expect(try await puller.get(path, "GET", shop).head.status == 200)
                    #expect(try await puller.get(path, "GET", ["Authorization": "bank"]).head.status == 404)
                }
                let refused = try await puller.get("", "GET", ["Authorization": "not a scope"])
                #expect(refused.failure == "401 UNAUTHORIZED" && refused.head.header("WWW-Authenticate") != nil)
                for method in ["POST", "PUT", "PATCH", "DELETE"] {
                    #expect(try await puller.get("team/app/blobs/uploads/", method).failure == "405 UNSUPPORTED")
                }
            }
        }
    }

    @Test func `200 pullers share one fetch, which another holder continues after the image was removed`() async throws
    {
        DescriptorLimit.raise()
        let fails = Promise<Void>()
        try await Self.pullingThroughThirdNode { stream, sample in
            try await Self.send(sample.content[..<1_000_000], on: stream)
            try await fails.value
            stream.reset()
        } _: { puller, sample, holders, requests in
            defer { fails.fulfil(()) }
            let responses = try await withThrowingTaskGroup(of: HTTPResponse.self) { group in
                for _ in 0..<200 {
                    group.addTask { try await puller.begin(sample.layerPath, "GET", ["Range": "bytes=990000-1009999"]) }
                }
                return try await group.reduce(into: []) { $0.append($1) }
            }
            try await holders[0].savedImages.remove(holders[0].savedImages.images(below: .root))
            #expect(try await puller.get(sample.layerPath).failure == "404 BLOB_UNKNOWN")
            fails.fulfil(())
            let expected = Array(sample.content[990_000..<1_010_000])
            for response in responses { #expect(try await response.bytes(upTo: 1 << 20) == expected) }
            #expect(requests() == 2)
        }
    }

    @Test func `a download outlasts the expiry of its image and the deletion of its blob`() async throws {
        let brief = { (settings: inout NodeConfiguration) in
            (settings.savedImages.ttl, settings.savedImages.repairDelay) = (.seconds(4), .milliseconds(100))
        }
        try await TestCluster.with(1, change: brief) { cluster in
            let node = cluster.nodes[0]
            let sample = try await Sample(savedAt: node)
            try await Self.pulling(from: node) { puller in
                let download = try await puller.begin(sample.layerPath)
                try await TestCluster.wait("it has expired") { try node.stores.blobs.evict(sample.layer.digest) }
                #expect(try await puller.get("team/app/manifests/1").failure == "404 MANIFEST_UNKNOWN")
                #expect(try await puller.get(sample.layerPath).failure == "404 BLOB_UNKNOWN")
                let bytes = try await download.bytes(upTo: 1 << 30) ?? []
                #expect(download.status == 200 && Digest.of(bytes) == sample.layer.digest)
            }
        }
    }

    @Test(arguments: ["bytes=0-", "bytes=0-9"])
    func `wrong bytes from a holder complete no response`(range: String) async throws {
        try await Self.pullingThroughThirdNode { stream, sample in
            try await Self.send([9] + sample.content[1...], on: stream)
            try await stream.send(ShareMessage.end(true).proto)
            await stream.finish()
        } _: { puller, sample, _, _ in
            #expect((try? await puller.get(sample.layerPath, "GET", ["Range": range]))?.head.status != 206)
            let reply = try await puller.get(sample.layerPath)
            #expect(Digest.of(reply.body) == sample.layer.digest)
        }
    }

    @Test func `a damaged copy is fetched again, and a blob without holders is unknown`() async throws {
        try await Self.pullingThroughThirdNode { puller, sample, holders, _ in
            try Data([9] + sample.content[1...])
                .write(to: URL(filePath: holders[0].stores.blobs.path(of: sample.layer.digest)))
            try await Self.pulling(from: holders[0]) { damaged in
                let reply = try await damaged.get(sample.layerPath)
                #expect(Digest.of(reply.body) == sample.layer.digest)
            }
            for holder in holders {
                await holder.interceptPeerCalls { [server = holder.server] service, peer, stream in
                    guard service == PeerService.replicatedMaps.name else { return stream.reset() }
                    await server.serve(service, from: peer, stream)
                }
            }
            #expect(try await puller.get(sample.layerPath).failure == "404 BLOB_UNKNOWN")
            #expect(try await puller.get("team/app/manifests/1").failure == "404 MANIFEST_UNKNOWN")
        }
    }

    @Test func `without a quorum, a tag is refused and a known digest is served`() async throws {
        try await Self.pullingThroughThirdNode { puller, sample, holders, _ in
            for holder in holders {
                await holder.interceptPeerCalls { [server = holder.server] service, peer, stream in
                    guard service != PeerService.replicatedMaps.name else { return stream.reset() }
                    await server.serve(service, from: peer, stream)
                }
            }
            async let tagged = puller.get("team/app/manifests/1").failure
            async let unknown = puller.get("team/app/blobs/\(Digest.of([1]))").failure
            #expect(try await puller.get("team/app/manifests/\(sample.root.digest)").head.status == 200)
            let failures = try await [tagged, unknown]
            #expect(failures == ["503 UNAVAILABLE", "503 UNAVAILABLE"])
        }
    }
}
