import Authorization
import ClusterModel
import ContentStore
import Foundation
import HTTP
import Interfaces
import LLB
import Logging
import OCI
import Registry
import RegistryFixtures
import SwiftProtobuf
import Testing

@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import ImageSource
@testable import NodeFixtures
@testable import RemoteCache

/// A scoped build uses stored blobs and layers only if its own source has supplied them.
@Suite(.serialized, .timeLimit(.minutes(3))) struct ScopedImageAccessTests {
    private typealias Pushed = ImageShareTests

    /// Builds a definition that is only an image.
    private static func pull(_ name: String, in scope: String, at node: Node) async throws {
        var identity = BuildIdentity(id: BuildID(UUID().uuidString))
        identity.scope = try #require(CacheScope(scope))
        let source = try Pb_Op.with { $0.source.identifier = "docker-image://" + name }.serializedData()
        let target = Pb_Op.with { $0.inputs = [.with { $0.digest = Digest.of(source).description }] }
        let definition = try Pb_Definition.with { $0.def = [source, try target.serializedData()] }
        let handle = try await node.builds.beginBuild(BuildRequest(identity, session: nil))
        do {
            _ = try await #require(handle as? Build).tree(of: handle.load(definition))
        } catch {
            await handle.abandon(reason: "test")
            throw error
        }
        await handle.abandon(reason: "test")
    }

    private static func credentials(_ scope: String) throws -> SessionCredentials {
        SessionCredentials(nil, scope: try #require(CacheScope(scope)))
    }

    @Test func `two teams pull a public image from its registry once`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let blobs = try await Pushed.push(to: registry, AnonymousCredentials())
        let name = registry.host + "/team/base:1"
        try await TestCluster.with(3) { cluster in
            async let first: Void = Self.pull(name, in: "a", at: cluster.nodes[0])
            async let second: Void = Self.pull(name, in: "b", at: cluster.nodes[1])
            _ = try await (first, second)
            try await Self.pull(name, in: "c/main/pr-1", at: cluster.nodes[2])
            try await Pushed.expectOnce(blobs, at: registry)
        }
    }

    @Test(arguments: ["a", ""])
    func `a registry that only names another image's digests gets nothing`(owner: String) async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        _ = try await Pushed.push(to: registry, AnonymousCredentials())
        let name = registry.host + "/team/base:1"
        try await TestCluster.with(2) { cluster in
            let node = cluster.nodes[0]
            let images = node.parts.metadata.images
            try await Self.pull(name, in: owner, at: node)
            let image = try await images.resolve(
                try Reference(parsing: name), platform: .host, credentials: try Self.credentials(owner))
            let original = try node.parts.blobs.read(image.digest)
            let manifest = try JSONDecoder().decode(ImageManifest.self, from: Data(original))
            // With an empty archive in place of each layer, only the config's diff IDs name the private layers.
            let empty = [UInt8](repeating: 0, count: 1024)
            let own = Descriptor(mediaType: manifest.layers[0].mediaType, digest: Digest.of(empty), size: 1024)
            let forged = ImageManifest(config: manifest.config, layers: manifest.layers.map { _ in own })
            for (bytes, reason) in [(original, "not found"), ([UInt8](try JSONEncoder().encode(forged)), "diff id")] {
                try await LoopbackHTTPServer.withHostileRegistry(manifest: bytes, blobs: [image.config, empty]) {
                    hostile in
                    for node in cluster.nodes {
                        let error = await #expect(throws: BuildError.self) {
                            try await Self.pull(hostile, in: "b", at: node)
                        }
                        #expect(error?.message.contains(reason) == true)
                    }
                }
            }
            // A config is returned to the client as it is, so it could be any stored blob.
            try await LoopbackHTTPServer.withHostileRegistry(manifest: original, blobs: []) { hostile in
                _ = await #expect(throws: ImageError.self) {
                    try await images.resolve(
                        try Reference(parsing: hostile), platform: .host, credentials: try Self.credentials("b"))
                }
            }
        }
    }

    @Test func `a blob whose digest is another image's chain ID does not lead to that image's layer`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        // The layers are not compressed, so these are also their diff IDs.
        let digests = try await Pushed.push(to: registry, AnonymousCredentials())
        let text = Array("\(digests[0]) \(digests[1])".utf8)
        let layer = Descriptor(
            mediaType: "application/vnd.oci.image.layer.v1.tar", digest: Digest.of(text), size: Int64(text.count))
        var image = ImageConfig(platform: .host)
        image.rootfs = ImageConfig.RootFilesystem(diffIDs: [layer.digest])
        let bytes = [UInt8](try JSONEncoder().encode(image))
        let config = Descriptor(mediaType: MediaType.ociConfig, digest: Digest.of(bytes), size: Int64(bytes.count))
        let manifest = [UInt8](try JSONEncoder().encode(ImageManifest(config: config, layers: [layer])))
        try await TestCluster.with(1) { cluster in
            let node = cluster.nodes[0]
            try await Self.pull(registry.host + "/team/base:1", in: "a", at: node)
            try await LoopbackHTTPServer.withHostileRegistry(manifest: manifest, blobs: [bytes, text]) { hostile in
                _ = await #expect(throws: (any Error).self) { try await Self.pull(hostile, in: "b", at: node) }
            }
        }
    }

    /// A client with a password for every host.
    private struct Authorized: CredentialSource {
        let scope: CacheScope

        func credentials(forHost host: String) async throws -> RegistryCredentials? {
            RegistryCredentials(username: "me", secret: "secret")
        }
    }

    @Test func `a registry gains nothing by redirecting an authorised build to a private blob`() async throws {
        let layer = [UInt8](repeating: 0, count: 1024)
        var image = ImageConfig(platform: .host)
        image.rootfs.diffIDs = [Digest.of(layer)]
        let config = [UInt8](try JSONEncoder().encode(image))
        let manifest = [UInt8](
            try JSONEncoder().encode(
                ImageManifest(
                    config: Descriptor(
                        mediaType: MediaType.ociConfig, digest: Digest.of(config), size: Int64(config.count)),
                    layers: [Descriptor(mediaType: MediaType.ociLayer, digest: Digest.of(layer), size: 1024)])))
        let owner = try await LoopbackHTTPServer.start { request in
            request.header("Authorization") == nil
                ? .init(401, headers: [("WWW-Authenticate", "Basic realm=x")]) : .init(200, body: layer)
        }
        let hostile = try await LoopbackHTTPServer.start { request in
            if request.target.contains("/manifests/") { return .init(200, body: manifest) }
            if request.target.hasSuffix(Digest.of(config).hex) { return .init(200, body: config) }
            return .init(307, headers: [("Location", "http://" + owner.host + request.target)])
        }
        let reference = try Reference(parsing: hostile.host + "/mine:1")
        try await TestCluster.with(1) { cluster in
            let images = cluster.nodes[0].parts.metadata.images
            let verify = { (credentials: any CredentialSource) in
                try await images.verifyLayers(
                    Digest.of(manifest), of: reference, platform: .host, attributes: ImageAttributes(),
                    credentials: credentials, progress: { _ in })
            }
            let victim = Authorized(scope: try #require(CacheScope("a")))
            #expect(try await !verify(victim))
            let count = owner.requests.count
            #expect(try await !verify(victim))
            #expect(owner.requests.count == count)
            let error = await #expect(throws: RegistryError.self) { try await verify(try Self.credentials("b")) }
            #expect(error?.kind == .unauthorized)
        }
        for server in [owner, hostile] { try await server.stop() }
    }

    @Test func `a repository gets no blob or attestation that only another repository has supplied`() async throws {
        let empty = Descriptor(mediaType: MediaType.ociConfig, digest: Digest.of("{}".utf8), size: 2)
        let hidden = [UInt8](try JSONEncoder().encode(ImageManifest(config: empty, layers: [])))
        let digest = Digest.of(hidden)
        let image = Descriptor(mediaType: MediaType.ociManifest, digest: Digest.of([1]), size: 1, platform: .host)
        let attestation = Descriptor(
            mediaType: MediaType.ociManifest, digest: digest, size: Int64(hidden.count),
            annotations: [
                AttestationStorage.referenceType: AttestationStorage.type,
                AttestationStorage.referenceDigest: image.digest.description,
            ], platform: Platform(os: "unknown", architecture: "unknown"))
        let index = [UInt8](try JSONEncoder().encode(ImageIndex(manifests: [image, attestation])))
        // Both repositories have the index and confirm the attestation, but only `private` sends it.
        let server = try await LoopbackHTTPServer.start { request in
            func serve(_ body: [UInt8], as type: String) -> LoopbackHTTPServer.Response {
                let name = ("Docker-Content-Digest", Digest.of(body).description)
                return .init(200, headers: [("Content-Type", type), name], body: body)
            }
            guard !request.target.contains("/referrers/") else { return .init(404) }
            if request.target.hasSuffix("/manifests/1") || request.target.hasSuffix("/\(Digest.of(index))") {
                return serve(index, as: MediaType.ociIndex)
            }
            let isSent = request.method == "HEAD" || request.target.hasPrefix("/v2/private/")
            return isSent && request.target.hasSuffix("/\(digest)")
                ? serve(hidden, as: MediaType.ociManifest) : .init(404)
        }
        try await TestCluster.with(1) { cluster in
            let images = cluster.nodes[0].parts.metadata.images
            for (repository, scope) in [("private", "a"), ("mine", "b")] {
                let reference = try Reference(parsing: "\(server.host)/\(repository):1")
                let credentials = try Self.credentials(scope)
                let blob: Void? = try? await images.receive(digest, of: reference, credentials: credentials) { _ in }
                let chain = try? await images.attestationChain(
                    of: reference, platform: .host, mode: .pull, predicateTypes: [], credentials: credentials)
                #expect((blob != nil) == (scope == "a"))
                #expect(chain?.attestations == (scope == "a" ? digest : nil))
            }
        }
        try await server.stop()
    }

    @Test func `the resolve mode local uses a tag's resolution only in its scope and below`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        _ = try await Pushed.push(to: registry, AnonymousCredentials())
        let reference = try Reference(parsing: registry.host + "/team/base:1")
        try await TestCluster.with(2) { cluster in
            try await Self.pull("\(reference)", in: "a/main", at: cluster.nodes[0])
            registry.halt()
            let node: Node = cluster.nodes[0]
            _ = try await node.parts.metadata.images.digest(
                of: reference, mode: .local, credentials: try Self.credentials("a/main/pr-1"))
            for scope in ["a", "b"] {
                await #expect(throws: ImageError.self) {
                    try await node.parts.metadata.images.digest(
                        of: reference, mode: .local, credentials: try Self.credentials(scope))
                }
            }
        }
    }

    @Test func `a stored resolution does not reach a scope that may not connect to the registry's address`()
        async throws
    {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        _ = try await Pushed.push(to: registry, AnonymousCredentials())
        let host = registry.host.replacing("127.0.0.1", with: "localhost")
        let (reference, pattern) = (try Reference(parsing: host + "/team/base:1"), try #require(ScopePattern("a/b")))
        let change = { (settings: inout NodeConfiguration) in
            settings.scopes.tables[pattern, default: ScopePolicy()].egress = EgressRules(deny: ["127.0.0.0/8", "::1"])
        }
        try await TestCluster.with(1, change: change) { cluster in
            try await Self.pull("\(reference)", in: "a", at: cluster.nodes[0])
            for (scope, isAllowed) in [("a/b", false), ("a/c", true)] {
                let digest = try? await cluster.nodes[0].parts.metadata.images.digest(
                    of: reference, mode: .local, credentials: try Self.credentials(scope))
                #expect((digest != nil) == isAllowed, "\(scope)")
            }
        }
    }

    @Test func `the node's credentials serve only the root scope and scopes that are granted them`() async throws {
        let files = try DockerRegistry.certificates()
        defer { try? FileManager.default.removeItem(atPath: files) }
        let registry = try await DockerRegistry.start(tls: files)
        defer { registry.stop() }
        let host = RegistryHostConfiguration(
            http: false, ca: [files + "/ca.pem"],
            keyPairs: [.init(key: files + "/client.key", certificate: files + "/client.pem")])
        let pattern = try #require(ScopePattern("a/main"))
        let change = { (settings: inout NodeConfiguration) in
            settings.registries[registry.host] = host
            settings.scopes.tables[pattern, default: ScopePolicy()].usesNodeCredentials = true
        }
        try await TestCluster.with(1, change: change) { cluster in
            let node = cluster.nodes[0]
            let client = node.parts.exports.runner.registry
            let reference = try Reference(parsing: registry.host + "/app:1")
            let repository = client.repository(of: reference, credentials: AnonymousCredentials())
            let config = Descriptor(mediaType: MediaType.ociConfig, digest: Digest.of("{}".utf8), size: 2)
            try await repository.upload(config) { HTTPBody(Array("{}".utf8)) }
            let manifest = [UInt8](try JSONEncoder().encode(ImageManifest(config: config, layers: [])))
            try await repository.putManifest(manifest, mediaType: MediaType.ociManifest, as: "1")
            let bucket = try CacheTarget(
                importing: CacheOption(type: "s3", attributes: ["bucket": "b", "region": "r"]))
            for (scope, isAllowed) in [("", true), ("a/main", true), ("a/main/pr-1", false), ("a", false)] {
                let credentials = try Self.credentials(scope)
                // The mode `local` would reuse the root scope's resolution, which needed the certificate.
                let digest = try? await node.parts.metadata.images.digest(
                    of: reference, mode: .local, credentials: credentials)
                let direct = try? await client.repository(of: reference, credentials: credentials).resolve()
                let backends = CacheBackends(registry: client, session: nil, scope: credentials.scope)
                let (reader, writer) = (try? backends.reader(of: bucket), try? backends.writer(to: bucket))
                let granted = [digest != nil, direct != nil, reader != nil, writer != nil]
                #expect(granted.allSatisfy { $0 == isAllowed }, "\(scope): \(granted)")
            }
            let pinned = try Reference(parsing: "\(reference.name)@\(Digest.of(manifest))")
            #expect(await !node.parts.metadata.images.isPublic(pinned, in: .root))
        }
    }
}
