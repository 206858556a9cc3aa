import Archive
import ClusterModel
import ContentStore
import Foundation
import HTTP
import Interfaces
import Logging
import OCI
import Registry
import RegistryFixtures
import Snapshots
import Synchronization
import Testing

@testable import Exporters
@testable import ImageSource

@Suite struct RegistryImageSourceTests {
    private final class Session: CredentialSource {
        var session: (any AnyObject & Sendable)? { self }
        func credentials(forHost host: String) -> RegistryCredentials? { nil }
    }

    @Test func `a pulled image has the expected files, digests and blob descriptors`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        try await ImageFixture.with { node in
            let base = try await node.pushBase(to: "\(registry.host)/base:1")
            let resolved = try await node.source.resolve(
                base.reference, platform: .host, credentials: AnonymousCredentials())
            #expect(resolved.digest == Digest.of(base.manifest))
            #expect(resolved.config == base.config)
            let reports = Mutex<[String]>([])
            let chain = try await node.source.fetch(
                base.reference, platform: .host, credentials: AnonymousCredentials(),
                progress: { status in
                    if status.isDone { reports.withLock { $0.append(status.id) } }
                })
            #expect(chain.layers.map(\.diffID) == base.diffIDs)
            #expect(chain.layers.map { $0.blob?.digest } == base.layers.map(\.digest))
            let view = try node.snapshots.view(of: chain, chargedTo: nil)
            defer { view.release() }
            #expect(try String(contentsOfFile: view.path + "/etc/release", encoding: .utf8) == "new")
            #expect(!FileManager.default.fileExists(atPath: view.path + "/etc/gone"))
            #expect(FileManager.default.contentsEqual(atPath: "/bin/busybox", andPath: view.path + "/bin/busybox"))
            let done = Set(reports.withLock { $0 })
            let expected =
                ["resolve \(base.reference)"] + base.layers.flatMap { ["\($0.digest)", "extracting \($0.digest)"] }
            #expect(done == Set(expected))
        }
    }

    @Test func `cached layers are not pulled again, and a known digest is not resolved again`() async throws {
        let registry = try await DockerRegistry.start()
        try await ImageFixture.with { node in
            let base = try await node.pushBase(to: "\(registry.host)/base:1")
            let first = try await node.source.fetch(
                base.reference, platform: .host, credentials: AnonymousCredentials())
            for layer in base.layers { try node.content.delete(layer.digest) }
            registry.stop()
            var pinned = base.reference
            pinned.digest = Digest.of(base.manifest)
            let second = try await node.source.fetch(pinned, platform: .host, credentials: AnonymousCredentials())
            #expect(second == first)
        }
    }

    @Test func `a blob or manifest that is corrupt on disk is fetched again`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        try await ImageFixture.with { node in
            let base = try await node.pushBase(to: "\(registry.host)/base:1")
            let first = try await node.source.fetch(
                base.reference, platform: .host, credentials: AnonymousCredentials())
            for layer in first.layers { try node.snapshots.remove(layer.id) }
            let blobs = base.layers.map(\.digest) + [Digest.of(base.config), Digest.of(base.manifest)]
            for blob in blobs {
                var bytes = try node.content.read(blob)
                bytes[bytes.count / 2] ^= 1
                try Data(bytes).write(to: URL(fileURLWithPath: node.content.path(of: blob)))
            }
            let second = try await node.source.fetch(
                base.reference, platform: .host, credentials: AnonymousCredentials())
            #expect(second == first)
            for blob in blobs { #expect(try node.content.reader(of: blob).damage() == nil) }
        }
    }

    @Test func `a blob that a mirror corrupts is pulled from the registry`() async throws {
        let bytes = (0..<100_000).map { UInt8(truncatingIfNeeded: $0 >> 3) }
        let mirror = try await LoopbackHTTPServer.start { _ in
            LoopbackHTTPServer.Response(200, body: bytes.reversed())
        }
        let server = try await LoopbackHTTPServer.start { _ in LoopbackHTTPServer.Response(200, body: bytes) }
        let settings = RegistryConfiguration(hosts: [server.host: RegistryHostConfiguration(mirrors: [mirror.host])])
        let client = RegistryClient(configuration: settings, logger: Logger(label: "test"))
        let blob = Descriptor(mediaType: "application/x", digest: Digest.of(bytes), size: Int64(bytes.count))
        let provider = RegistryBlobs(
            client.repository(of: try Reference(parsing: "\(server.host)/app:1"), credentials: AnonymousCredentials()))
        try await ImageFixture.with { node in
            try await node.loader.receive(blob, from: provider, progress: { _ in })
            #expect(try node.content.read(blob.digest) == bytes)
        }
        #expect(mirror.requests.count == 1 && server.requests.count == 1)
        client.shutdown()
        try await mirror.stop()
        try await server.stop()
    }

    @Test(arguments: ["<html>Sign in</html>", #"{"message": "sign in"}"#], [7, 100, 8_000])
    func `a login page with status 200 proves no access`(text: String, size: Int) async throws {
        let bytes = [UInt8](repeating: 1, count: size)
        // It has the blob's length if it fits.
        let page = text + String(repeating: " ", count: max(0, size - text.utf8.count))
        let isOpen = Mutex(true)
        let server = try await LoopbackHTTPServer.start { _ in
            LoopbackHTTPServer.Response(200, body: isOpen.withLock { $0 } ? bytes : Array(page.utf8))
        }
        let (blob, reference) = (Digest.of(bytes), try Reference(parsing: "\(server.host)/app:1"))
        try await ImageFixture.with { node in
            let receive = {
                try await node.source.receive(blob, of: reference, credentials: AnonymousCredentials()) { _ in }
            }
            try await receive()
            #expect(await node.source.isPublic(blob: blob, of: reference, in: .root))
            isOpen.withLock { $0 = false }
            #expect(await !node.source.isPublic(blob: blob, of: reference, in: .root))
            #expect(await !node.source.isPublic(reference, in: .root))
            await #expect(throws: (any Error).self) { try await receive() }
        }
        try await server.stop()
    }

    @Test func `access to a registry is no access to the images and blobs of its mirror`() async throws {
        let mirror = try await DockerRegistry.start()
        try await ImageFixture.with { node in
            let base = try await node.pushBase(to: "\(mirror.host)/base:1")
            // The registry has the same manifest, but none of its blobs.
            let documents = Mutex(["/manifests/": base.manifest])
            let server = try await LoopbackHTTPServer.start { request in
                let body = documents.withLock { $0.first { request.target.contains($0.key) }?.value }
                return LoopbackHTTPServer.Response(body == nil ? 404 : 200, body: body ?? [])
            }
            let hosts = [server.host: RegistryHostConfiguration(mirrors: [mirror.host])]
            let client = RegistryClient(configuration: .init(hosts: hosts), logger: Logger(label: "test"))
            defer { client.shutdown() }
            let source = RegistryImageSource(registry: client, loader: node.loader)
            let name = try Reference(parsing: "\(server.host)/base:1")
            let clients = ["main", "main/guest"].compactMap { CacheScope($0) }.map {
                SessionCredentials(nil, scope: $0)
            }
            let (main, guest) = (clients[0], clients[1])
            _ = try await source.fetch(name, platform: .host, credentials: main)
            let session = Session()
            _ = try await source.digest(of: name, credentials: session)
            #expect(await !source.hasAdmitted(session, to: name))
            mirror.stop()

            await #expect(throws: (any Error).self) {
                try await source.resolve(name, platform: .host, credentials: guest)
            }
            documents.withLock { $0[Digest.of(base.config).hex] = base.config }
            _ = try await source.resolve(name, platform: .host, credentials: guest)
            await #expect(throws: (any Error).self) {
                try await source.fetch(name, platform: .host, credentials: guest)
            }
            func isPublic() async -> Bool {
                await source.hasSupplied(
                    Digest.of(base.manifest), of: name, platform: .host, attributes: ImageAttributes(),
                    credentials: main)
            }
            #expect(await !isPublic())
            // The registry knows all but the last byte of the large layers.
            try #require(base.layers.contains { $0.size > 8 << 10 })
            for layer in base.layers {
                var bytes = try node.content.read(layer.digest)
                if layer.size > 8 << 10 { bytes[bytes.count - 1] ^= 1 }
                documents.withLock { $0[layer.digest.hex] = bytes }
            }
            #expect(await !isPublic())
            let withoutMirror = RegistryImageSource(registry: node.registry, loader: node.loader)
            for source in [source, withoutMirror] {
                await #expect(throws: (any Error).self) {
                    try await source.fetch(name, platform: .host, credentials: guest)
                }
                for layer in base.layers where layer.size > 8 << 10 {
                    #expect(await !source.isPublic(blob: layer.digest, of: name, in: guest.scope))
                    await #expect(throws: (any Error).self) {
                        try await source.receive(layer.digest, of: name, credentials: guest) { _ in }
                    }
                }
            }
            for layer in base.layers {
                try documents.withLock { $0[layer.digest.hex] = try node.content.read(layer.digest) }
            }
            #expect(await isPublic())

            // A host that has sent the layers answers another reader with compressed login pages of their lengths.
            for layer in base.layers {
                documents.withLock {
                    $0[layer.digest.hex] = [0x1F, 0x8B] + [UInt8](repeating: 0, count: Int(layer.size) - 2)
                }
            }
            await #expect(throws: (any Error).self) {
                try await source.fetch(name, platform: .host, credentials: guest)
            }
            try await server.stop()
        }
    }

    @Test func `without its registry a tag fails, and a digest costs a session one request`() async throws {
        let isDown = Mutex(false)
        let server = try await LoopbackHTTPServer.start { _ in
            LoopbackHTTPServer.Response(isDown.withLock { $0 } ? 503 : 200, body: Array(#"{"schemaVersion":2}"#.utf8))
        }
        try await ImageFixture.with { node in
            var configuration = RegistryConfiguration()
            configuration.limits.retryTimeout = .zero
            let client = RegistryClient(configuration: configuration, logger: Logger(label: "test"))
            defer { client.shutdown() }
            let source = RegistryImageSource(registry: client, loader: node.loader)
            let tag = try Reference(parsing: "\(server.host)/base:1")
            let digest = try await source.digest(of: tag, credentials: Session())
            isDown.withLock { $0 = true }

            let pinned: Reference = try Reference(parsing: "\(tag)@\(digest)")
            let (session, before) = (Session(), server.requests.count)
            for name in [pinned, pinned, try Reference(parsing: "\(server.host)/base@\(digest)")] {
                #expect(try await source.digest(of: name, credentials: session) == digest)
                #expect(await !source.hasAdmitted(session, to: name))
            }
            #expect(server.requests.count == before + 1)

            let error: ImageError? = await #expect(throws: ImageError.self) {
                try await source.digest(of: tag, credentials: session)
            }
            #expect(try #require(error).description.contains("name the image by its digest"))
            await #expect(throws: RegistryError.self) {
                try await source.fetch(tag, platform: .host, credentials: Session())
            }
        }
        try await server.stop()
    }

    @Test func `a layer with the wrong diff id is rejected, and its blob is kept`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        try await ImageFixture.with { node in
            let base = try await node.pushBase(to: "\(registry.host)/base:1")
            let provider = RegistryBlobs(
                node.registry.repository(of: base.reference, credentials: AnonymousCredentials()))
            var config = ImageConfig(platform: .host)
            config.rootfs = ImageConfig.RootFilesystem(diffIDs: base.diffIDs.reversed())
            let loaded = ImageLoader.Loaded(
                manifestDigest: Digest.of(base.manifest),
                manifest: try JSONDecoder().decode(ImageManifest.self, from: Data(base.manifest)),
                config: [UInt8](try JSONEncoder().encode(config)))
            await #expect(throws: ArchiveError.self) {
                try await node.loader.layers(
                    loaded.layers(limit: 1, of: provider.name), from: provider, progress: { _ in })
            }
            #expect(node.content.contains(base.layers[0].digest))
        }
    }

    @Test func `blobs are requested from peers before the registry`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        try await ImageFixture.with { node in
            let base = try await node.pushBase(to: "\(registry.host)/base:1")
            try await ImageFixture.with { other in
                _ = try await node.source.fetch(base.reference, platform: .host, credentials: AnonymousCredentials())
                let reports = Mutex<[Digest]>([])
                _ = try await other.source.fetch(
                    base.reference, platform: .host, credentials: AnonymousCredentials(),
                    blobFetcher: { blob in
                        reports.withLock { $0.append(blob.digest) }
                        try other.content.put(try node.content.read(blob.digest), expected: blob.digest)
                        return true
                    })
                #expect(Set(reports.withLock { $0 }) == Set(base.layers.map(\.digest)))
            }
        }
    }

    @Test func `only the layer limit that is in a source's cache key applies`() throws {
        let both = ["image.layerlimit": "2", "oci.layerlimit": "1"]
        #expect(try ImageAttributes(attributes: both).layerLimit == 2)
        #expect(try ImageAttributes(attributes: ["oci.layerlimit": "1"]).layerLimit == nil)
        #expect(try ImageAttributes(attributes: ["image.layerlimit": "1"], isLayout: true).layerLimit == nil)
        #expect(try ImageAttributes(attributes: both, isLayout: true).layerLimit == 1)
    }

    @Test func `a layer limit keeps the lowest layers, and a wrong checksum is rejected`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        try await ImageFixture.with { node in
            let base = try await node.pushBase(to: "\(registry.host)/base:1")
            let limited = try await node.source.fetch(
                base.reference, platform: .host, attributes: ImageAttributes(attributes: ["image.layerlimit": "1"]),
                credentials: AnonymousCredentials())
            #expect(limited.layers.map(\.diffID) == [base.diffIDs[0]])
            let wrong = try ImageAttributes(attributes: ["image.checksum": Digest.of([1]).description])
            let error = await #expect(throws: ImageError.self) {
                try await node.source.fetch(
                    base.reference, platform: .host, attributes: wrong, credentials: AnonymousCredentials())
            }
            #expect(error?.description.contains("does not match expected checksum") == true)
        }
    }

    @Test func `a missing image is reported with BuildKit's message`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        try await ImageFixture.with { node in
            let name = "\(registry.host)/nothing:1"
            let error = await #expect(throws: ImageError.self) {
                try await node.source.resolve(
                    try Reference(parsing: name), platform: .host, credentials: AnonymousCredentials())
            }
            let text = try #require(error?.description)
            #expect(text.hasPrefix("failed to resolve source metadata for \(name): not found"))
        }
    }

    @Test func `an image from a client's content store has the same layers as from a registry`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        try await ImageFixture.with { node in
            let base = try await node.pushBase(to: "\(registry.host)/base:1")
            let pulled = try await node.source.fetch(
                base.reference, platform: .host, credentials: AnonymousCredentials())
            let client = MemoryContentStore()
            for blob in try base.layers.map({ try node.content.read($0.digest) }) + [base.config, base.manifest] {
                await client.set(blob)
            }
            let provider = SessionBlobs(client, name: "lib")
            try await ImageFixture.with { other in
                let source = OCILayoutSource(loader: other.loader)
                let digest = Digest.of(base.manifest)
                let image = try await source.resolve(digest, platform: .host, in: provider, scope: .root)
                #expect(image.config == base.config)
                let chain = try await source.fetch(digest, platform: .host, in: provider)
                #expect(chain.id == pulled.id)
                // Garbage collection may evict the blobs and keep the layers.
                let blob = try #require(chain.layers.first?.blob)
                try other.content.delete(blob.digest)
                await source.restoreBlobs(of: chain, from: provider) { _ in }
                #expect(other.content.contains(blob.digest))
                // A layout without layers gives access only in a scope whose client has sent them before.
                let partial = MemoryContentStore()
                for document in [base.config, base.manifest] { await partial.set(document) }
                func verify(_ store: MemoryContentStore, in path: String) async throws {
                    try await source.verifyLayers(
                        digest, platform: .host, attributes: ImageAttributes(), in: SessionBlobs(store, name: "lib"),
                        scope: try #require(CacheScope(path)), progress: { _ in })
                }
                try await verify(client, in: "a")
                try await verify(partial, in: "a")
                for path in ["a/pr-1", "b"] {
                    await #expect(throws: (any Error).self) { try await verify(partial, in: path) }
                }
            }
        }
    }
}
