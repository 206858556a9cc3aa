import ClusterModel
import ContentStore
import Foundation
import HTTP
import Interfaces
import Logging
import OCI
import Registry
import RegistryFixtures
import Sodium
import Testing

@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import ImageSource
@testable import NodeFixtures

@Suite(.serialized) struct ImageShareTests {
    private static let layers = 5

    @Test func `an image is pulled from its registry once, and from peers when the registry is down`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let blobs = try await Self.push(to: registry, AnonymousCredentials())
        let reference = try Reference(parsing: registry.host + "/team/base:1")
        try await TestCluster.with(6) { cluster in
            let trees = try await Self.fetch(reference, at: cluster.nodes[..<5], AnonymousCredentials())
            #expect(Set(trees.map { $0.layers.map(\.id) }).count == 1 && trees[0].layers.count == Self.layers)
            try await Self.expectOnce(blobs, at: registry)
            let pinned: Reference = try await Self.pinned(reference, at: cluster.nodes[0])
            registry.halt()
            let late = try await Self.fetch(pinned, at: cluster.nodes[5...], AnonymousCredentials())
            #expect(late[0].layers.map(\.id) == trees[0].layers.map(\.id))
            await #expect(throws: ImageError.self) { _ = try await Self.pinned(reference, at: cluster.nodes[5]) }
            await #expect(throws: (any Error).self) {
                _ = try await cluster.nodes[5].parts.metadata.images.resolve(
                    pinned, platform: .host, mode: .pull, credentials: AnonymousCredentials())
            }
        }
    }

    @Test func `five of eight nodes keep a shared proof, and every node finds it`() async throws {
        try await TestCluster.with(8) { cluster in
            let blob = Digest.of([1])
            let proof = BlobProof.supplied(blob, by: "registry.test/team/base")
            // Both requests are best effort, and a busy machine can exceed their timeout.
            var nextAttempt = ContinuousClock.now
            try await TestCluster.wait("they have it") {
                if .now >= nextAttempt {
                    cluster.nodes[0].sharing.shareProofs([proof], about: blob)
                    nextAttempt = .now + .seconds(5)
                }
                return cluster.nodes.count { $0.loader.index.proofs.contains(proof) } == 5
            }
            for node in cluster.nodes {
                try await TestCluster.wait("a node finds it") {
                    await node.sharing.fetchProofs([proof], about: blob)
                    return node.loader.index.proofs.contains(proof)
                }
            }
        }
    }

    @Test(.enabled(if: DockerRegistry.canAuthenticate))
    func `a blob's owner pulls it with the requesting build's credentials`() async throws {
        let registry = try await DockerRegistry.start(user: "ann", password: "word")
        defer { registry.stop() }
        let ann = ClosureCredentials { _ in RegistryCredentials(username: "ann", secret: "word") }
        let blobs = try await Self.push(to: registry, ann)
        let reference = try Reference(parsing: registry.host + "/team/base:1")
        // Credentials are only sent to other nodes if the cluster has a key.
        let key = try ClusterKey.generate()
        try await TestCluster.with(4, keys: { _ in ClusterKeyRing(primary: key) }) { cluster in
            await #expect(throws: (any Error).self) {
                _ = try await Self.fetch(reference, at: cluster.nodes[..<1], AnonymousCredentials())
            }
            _ = try await Self.fetch(reference, at: cluster.nodes[...], ann)
            try await Self.expectOnce(blobs, at: registry)
        }
    }

    @Test func `an image is still pulled when a node has just died`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let blobs = try await Self.push(to: registry, AnonymousCredentials())
        let reference = try Reference(parsing: registry.host + "/team/base:1")
        try await TestCluster.with(4) { cluster in
            // The others do not know yet, and it most likely owns some of the blobs.
            await cluster.nodes[3].stop(leaving: false)
            let start = ContinuousClock.now
            _ = try await Self.fetch(reference, at: cluster.nodes[..<3], AnonymousCredentials())
            #expect(ContinuousClock.now - start < BlobFetcher.idleTimeout)
            try await Self.expectOnce(blobs, at: registry)
        }
    }

    @Test func `an image is pulled intact from peers although one node's blobs are all corrupt`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let blobs = try await Self.push(to: registry, AnonymousCredentials())
        let reference = try Reference(parsing: registry.host + "/team/base:1")
        try await TestCluster.with(3) { cluster in
            let trees = try await Self.fetch(reference, at: cluster.nodes[1...], AnonymousCredentials())
            let pinned: Reference = try await Self.pinned(reference, at: cluster.nodes[1])
            registry.halt()
            for blob in blobs { try Self.damage(blob, at: cluster.nodes[1]) }
            let late = try await Self.fetch(pinned, at: cluster.nodes[..<1], AnonymousCredentials())
            #expect(late[0].layers.map(\.id) == trees[0].layers.map(\.id))
        }
    }

    /// Returns the reference with the digest to which a node resolves it.
    private static func pinned(_ reference: Reference, at node: Node) async throws -> Reference {
        var pinned: Reference = reference
        pinned.digest = try await node.parts.metadata.images.digest(of: reference, credentials: AnonymousCredentials())
        return pinned
    }

    /// Flips a bit of a blob in a node's store.
    private static func damage(_ blob: Digest, at node: Node) throws {
        let url = URL(fileURLWithPath: node.settings.root + "/content/blobs/sha256/" + blob.hex)
        var bytes = try Data(contentsOf: url)
        bytes[0] ^= 1
        try bytes.write(to: url)
    }

    private static func fetch(
        _ reference: Reference, at nodes: ArraySlice<Node>, _ credentials: any CredentialSource
    ) async throws -> [LayerChain] {
        try await withThrowingTaskGroup(of: LayerChain.self) { group in
            for node in nodes {
                group.addTask {
                    try await node.parts.metadata.images.fetch(reference, platform: .host, credentials: credentials)
                }
            }
            var trees: [LayerChain] = []
            for try await tree in group { trees.append(tree) }
            return trees
        }
    }

    static func expectOnce(_ blobs: [Digest], at registry: DockerRegistry) async throws {
        try await TestCluster.wait("the registry has written its log") { try registry.blobReads().count >= blobs.count }
        #expect(try registry.blobReads() == Dictionary(uniqueKeysWithValues: blobs.map { ($0.hex, 1) }))
    }

    /// Pushes an image with five layers of a few megabytes; returns its blobs, including the config.
    static func push(to registry: DockerRegistry, _ credentials: any CredentialSource) async throws -> [Digest] {
        let directory = registry.directory + "/layers"
        var descriptors: [Descriptor] = []
        var config = ImageConfig(platform: .host)
        let client = RegistryClient(configuration: RegistryConfiguration(), logger: Logger(label: "push"))
        let reference = try Reference(parsing: registry.host + "/team/base:1")
        let repository = client.repository(of: reference, credentials: credentials)
        var diffIDs: [Digest] = []
        for number in 0..<layers {
            let root = directory + "/\(number)"
            try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
            var random = SplitMix64(seed: UInt64(number))
            let words = (0..<(1 << 18)).map { _ in UInt64.random(in: 0...UInt64.max, using: &random) }
            try words.withUnsafeBytes { Data($0) }.write(to: URL(fileURLWithPath: root + "/file\(number)"))
            _ = try DockerRegistry.output("/usr/bin/tar", ["-C", root, "-cf", root + ".tar", "."])
            let bytes = [UInt8](try Data(contentsOf: URL(fileURLWithPath: root + ".tar")))
            let blob = Descriptor(
                mediaType: "application/vnd.oci.image.layer.v1.tar", digest: Digest.of(bytes), size: Int64(bytes.count))
            try await repository.upload(blob) { HTTPBody(bytes) }
            descriptors.append(blob)
            diffIDs.append(blob.digest)
        }
        config.rootfs = ImageConfig.RootFilesystem(diffIDs: diffIDs)
        let configBytes = [UInt8](try JSONEncoder().encode(config))
        let configBlob = Descriptor(
            mediaType: MediaType.ociConfig, digest: Digest.of(configBytes), size: Int64(configBytes.count))
        try await repository.upload(configBlob) { HTTPBody(configBytes) }
        let manifest = [UInt8](try JSONEncoder().encode(ImageManifest(config: configBlob, layers: descriptors)))
        try await repository.putManifest(manifest, mediaType: MediaType.ociManifest, as: "1")
        client.shutdown()
        return descriptors.map(\.digest) + [configBlob.digest]
    }
}
