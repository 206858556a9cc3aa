import Foundation
import Interfaces
import LLB
import OCI
import Registry
import RegistryFixtures
import Sodium
import SwiftProtobuf
import Testing

@testable import Coordinator
@testable import Daemon
@testable import ImageSource
@testable import NodeFixtures

/// Access to cached images: the registry decides who may use an image that another build has pulled.
@Suite(.serialized, .timeLimit(.minutes(3))) struct ImageAccessTests {
    private typealias Pushed = ImageShareTests

    /// Builds a definition that is only an image; the build stays open until `body` returns.
    private static func pull(
        _ name: String, at node: Node, registryCredentials: (user: String, secret: String)? = nil,
        _ body: () async throws -> Void = {}
    ) async throws {
        let id = UUID().uuidString
        let session = DirectorySession(
            id: id, directory: "/",
            registryCredentials: registryCredentials.map { RegistryCredentials(username: $0.user, secret: $0.secret) })
        let source = try Pb_Op.with { $0.source.identifier = "docker-image://" + name }.serializedBytes() as [UInt8]
        let target = try Pb_Op.with { $0.inputs = [.with { $0.digest = Digest.of(source).description }] }
            .serializedData()
        let definition = Pb_Definition.with { $0.def = [Data(source), target] }
        let handle = try await node.builds.beginBuild(BuildRequest(reference: id, session: session))
        do {
            _ = try await #require(handle as? Build).tree(of: handle.load(definition))
            try await body()
        } catch {
            await handle.abandon(reason: "test")
            throw error
        }
        await handle.abandon(reason: "test")
    }

    private static func digest(
        of name: String, _ credentials: any CredentialSource, at node: Node
    ) async throws -> Digest {
        try await node.parts.metadata.images.digest(of: try Reference(parsing: name), credentials: credentials)
    }

    @Test func `a cached image is not available under another repository's name`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let blobs = try await Pushed.push(to: registry, AnonymousCredentials())
        try await TestCluster.with(2) { cluster in
            let name = registry.host + "/team/base"
            let digest = try await Self.digest(of: name + ":1", AnonymousCredentials(), at: cluster.nodes[0])
            try await Self.pull("\(name)@\(digest)", at: cluster.nodes[0])
            for node in cluster.nodes {
                let error = await #expect(throws: BuildError.self) {
                    try await Self.pull("\(registry.host)/other/two@\(digest)", at: node)
                }
                #expect(error?.message.contains("not found") == true)
                try await Self.pull("\(name)@\(digest)", at: node)
                try await Self.pull("\(name):1", at: node)
            }
            try await Pushed.expectOnce(blobs, at: registry)
        }
    }

    @Test(.enabled(if: DockerRegistry.canAuthenticate))
    func `a cached image requires accepted credentials, or offline those accepted before`() async throws {
        let registry = try await DockerRegistry.start(user: "ann", password: "word")
        defer { registry.stop() }
        let ann = (user: "ann", secret: "word")
        let credentials = ClosureCredentials { _ in RegistryCredentials(username: "ann", secret: "word") }
        let blobs = try await Pushed.push(to: registry, credentials)
        let strangers: [(user: String, secret: String)?] = [nil, ("bob", "word"), ("ann", "guess")]
        let key = try ClusterKey.generate()
        try await TestCluster.with(2, keys: { _ in ClusterKeyRing(primary: key) }) { cluster in
            let tag = registry.host + "/team/base:1"
            let digest = try await Self.digest(of: tag, credentials, at: cluster.nodes[0])
            let pinned = "\(registry.host)/team/base@\(digest)"
            let refuseStrangers = { @Sendable in
                await withTaskGroup(of: Void.self) { group in
                    for node in cluster.nodes {
                        for (name, stranger) in [pinned, tag].flatMap({ name in strangers.map { (name, $0) } }) {
                            group.addTask {
                                await #expect(throws: BuildError.self, "\(String(describing: stranger)) \(name)") {
                                    try await Self.pull(name, at: node, registryCredentials: stranger)
                                }
                            }
                        }
                    }
                }
            }
            // Also while a build with valid credentials holds the same vertex.
            try await Self.pull(pinned, at: cluster.nodes[0], registryCredentials: ann) { await refuseStrangers() }
            try await Self.pull(pinned, at: cluster.nodes[1], registryCredentials: ann)
            try await Pushed.expectOnce(blobs, at: registry)
            registry.halt()
            await refuseStrangers()
            for node in cluster.nodes {
                try await Self.pull(pinned, at: node, registryCredentials: ann)
                await #expect(throws: BuildError.self) { try await Self.pull(tag, at: node, registryCredentials: ann) }
            }
        }
    }
}
