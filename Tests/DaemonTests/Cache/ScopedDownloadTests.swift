import Authorization
import ClusterModel
import ContentStore
import HTTP
import ImageSource
import Interfaces
import OCI
import Registry
import RegistryFixtures
import Tasks
import Testing

@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import GitSource
@testable import NodeFixtures

/// A scope's downloads delay no other scope, and are charged to its own share of the disk.
@Suite(.serialized, .timeLimit(.minutes(2))) struct ScopedDownloadTests {
    private typealias Sender = @Sendable ([UInt8]) async throws -> Void

    private struct Blobs: BlobProvider {
        let name = "blobs"
        let layerAnnotations: [String: String] = [:]
        let send: @Sendable (Sender) async throws -> Void

        func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] { throw CancellationError() }
        func read(_ descriptor: Descriptor, _ piece: @escaping Sender) async throws { try await send(piece) }
    }

    private static let guest = CacheScope("shop/main/pr-1") ?? .root
    private static let bank = CacheScope("bank") ?? .root
    /// An archive without entries.
    private static let bytes = [UInt8](repeating: 0, count: 1 << 20)
    private static let layer = Descriptor(mediaType: MediaType.ociLayer, digest: Digest.of(bytes), size: 1 << 20)
    private static let fast = Blobs { try await $0(bytes) }

    /// A source that sends single bytes for hours, or else nothing.
    private static func slow(isSilent: Bool = false, started: Promise<Void>) -> Blobs {
        Blobs { send in
            while true {
                if !isSilent { try await send([0]) }
                started.fulfil(())
                try await Task.sleep(for: .milliseconds(20))
            }
        }
    }

    private static func fetch(
        _ blob: Descriptor = layer, of repository: String, from provider: Blobs, in scope: CacheScope, at node: Node
    ) async throws {
        let source = SharedSource(
            reference: try Reference(parsing: repository), provider: provider,
            credentials: SessionCredentials(nil, scope: scope))
        try await node.fetcher.charging(scope) {
            try await node.sharing.fetchBlob(blob, from: source)
        }
    }

    /// Runs `work` while `other`, which must not end, is running.
    private static func during(
        _ other: @escaping @Sendable () async throws -> Void, _ work: @escaping @Sendable () async throws -> Void
    ) async throws {
        try await firstToEnd(work) {
            try await other()
            if !Task.isCancelled { Issue.record("the slow download has ended") }
        }
    }

    @Test(arguments: ["own registry", "own URL", "no credentials"])
    func `a guest that receives a public layer slowly does not hold up another team`(cause: String) async throws {
        try await TestCluster.with(1) { cluster in
            let (node, started) = (cluster.nodes[0], Promise<Void>())
            try await Self.during {
                var blob = Self.layer
                if cause == "own URL" { blob.urls = ["https://guest.test/layer"] }
                try await Self.fetch(
                    blob, of: cause == "own registry" ? "guest.test/base" : "public.test/base",
                    from: Self.slow(isSilent: cause == "no credentials", started: started), in: Self.guest, at: node)
            } _: {
                try await started.value
                try await Self.fetch(of: "public.test/base", from: Self.fast, in: Self.bank, at: node)
            }
        }
    }

    @Test func `a blob's owner does not make a team follow a guest's registry`() async throws {
        let hostile = try await LoopbackHTTPServer.start { _ in .init(200, body: Self.bytes, silentAfter: 100_000) }
        let honest = try await LoopbackHTTPServer.start { _ in .init(200, body: Self.bytes) }
        try await TestCluster.with(2) { cluster in
            let pull = { @Sendable (server: LoopbackHTTPServer, scope: CacheScope) async throws in
                let reference = try Reference(parsing: server.host + "/base")
                _ = try await cluster.nodes.concurrentMap { node in
                    let credentials = SessionCredentials(nil, scope: scope)
                    let blobs = RegistryBlobs(node.registry.repository(of: reference, credentials: credentials))
                    try await node.sharing.fetchBlob(
                        Self.layer, from: SharedSource(reference: reference, provider: blobs, credentials: credentials))
                }
            }
            try await Self.during {
                try await pull(hostile, Self.guest)
            } _: {
                try await TestCluster.wait("the guest's download runs") { !hostile.requests.isEmpty }
                try await pull(honest, Self.bank)
            }
            #expect(honest.requests.count == 1)
            try await hostile.stop()
        }
        try await honest.stop()
    }

    @Test func `a team does not wait for a guest that is unpacking the same layer`() async throws {
        try await TestCluster.with(1) { cluster in
            let (node, started) = (cluster.nodes[0], Promise<Void>())
            let unpack = { @Sendable (provider: Blobs, scope: CacheScope) async throws in
                _ = try await node.fetcher.charging(scope) {
                    try await node.loader.layers([(Self.layer, Self.layer.digest)], from: provider) { _ in }
                }
            }
            try await Self.during {
                try await unpack(Self.slow(started: started), Self.guest)
            } _: {
                try await started.value
                // The wait within a scope is ten seconds.
                #expect(try await withTimeout(.seconds(9)) { try await unpack(Self.fast, Self.bank) } != nil)
            }
        }
    }

    @Test func `a team does not wait for a guest that is reading the same submodules`() async throws {
        let place = CommitLocation(remote: try GitRemote("https://public.test/r.git"), object: "1")
        try await TestCluster.with(1) { cluster in
            let (fetcher, cache, started) = (cluster.nodes[0].fetcher, SubmoduleCache(), Promise<Void>())
            try await Self.during {
                _ = try await fetcher.charging(Self.guest) {
                    try await cache.load(place) {
                        started.fulfil(())
                        return try await Promise<[CommitLocation]>().value
                    }
                }
            } _: {
                try await started.value
                _ = try await fetcher.charging(Self.bank) { try await cache.load(place) { [] } }
            }
        }
    }

    @Test func `a guest's slow downloads do not occupy the connections to a server`() async throws {
        let server = try await LoopbackHTTPServer.start { request in
            .init(200, body: [1, 2], silentAfter: request.target.hasPrefix("/slow") ? 1 : nil)
        }
        try await TestCluster.with(1) { cluster in
            let download = { @Sendable (path: String, scope: CacheScope) async throws in
                var build = BuildIdentity(id: BuildID(path))
                build.scope = scope
                _ = try await cluster.nodes[0].parts.metadata.downloads.resolve(
                    "http://\(server.host)/\(path)", attributes: HTTPAttributes(attributes: [:]),
                    context: OperationContext(build: build))
            }
            let count = HTTPLimits().connectionsPerHostMax
            try await Self.during {
                _ = try await Array(0..<count).concurrentMap { try await download("slow\($0)", Self.guest) }
            } _: {
                try await TestCluster.wait("the guest's downloads run") { server.requests.count == count }
                try await download("fast", Self.bank)
            }
        }
        try await server.stop()
    }

    /// Fetches the layer in each scope, and returns its owner after each.
    private static func owners(after paths: String..., at node: Node) async throws -> [String] {
        var owners: [String] = []
        for path in paths {
            try await fetch(of: "public.test/base", from: fast, in: try #require(CacheScope(path)), at: node)
            owners += try await node.cache.diskUsage().records.filter { $0.id == "\(layer.digest)" }.map(
                \.owner.description)
        }
        return owners
    }

    @Test func `blobs belong to the scopes that need them, and only their builds pin them`() async throws {
        try await TestCluster.with(1) { cluster in
            let (node, blobs) = (cluster.nodes[0], cluster.nodes[0].parts.blobs)
            let sleeping = blobs.lease(for: node.disk.account(of: Self.guest))
            var owners = try await Self.owners(after: "shop/main/pr-2", "shop/main/pr-3", "bank", at: node)
            #expect(!blobs.isInUse(Self.layer.digest))
            owners += try await Self.owners(after: Self.guest.path, "", at: node)
            #expect(blobs.isInUse(Self.layer.digest))
            sleeping.end()
            let untrusted = "the untrusted builds of scope shop/main"
            #expect(owners == [untrusted + "/pr-2", untrusted, "scope bank", "scope bank", "scope /"])
        }
    }
}
