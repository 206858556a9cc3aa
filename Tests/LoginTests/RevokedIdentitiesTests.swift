import Foundation
import Login
import Testing

@testable import Cluster
@testable import Daemon
@testable import NodeFixtures

@Suite(.serialized, .timeLimit(.minutes(1)))
struct RevokedIdentitiesTests {
    /// Opens the list of a root directory that no node uses.
    private static func open(_ root: String, beside node: Node) throws -> RevokedIdentities {
        try RevokedIdentities(
            maps: node.separateMaps(in: root), authenticatesClients: true, seedTimeout: .zero,
            remembersPeers: false, logger: node.logger)
    }

    @Test func `a damaged list is refused`() async throws {
        let file = "maps/revoked-identities"
        try await TestCluster.with(1) { cluster in
            let (root, node) = (cluster.root, cluster.nodes[0])
            _ = try await Self.open(root, beside: node).set("ci", isRevoked: true)
            try Data("{".utf8).write(to: URL(filePath: root + "/" + file))
            let error = #expect(throws: DamagedMapError.self) { try Self.open(root, beside: node) }
            #expect(error?.description.hasPrefix("\(root)/\(file) is damaged") == true)
        }
    }

    @Test func `a revocation is on the disk of every node when it returns`() async throws {
        try await TestCluster.with(2) { cluster in
            let (near, far) = (cluster.nodes[0], cluster.nodes[1])
            let unconfirmed = try await near.revocations.set("ci", isRevoked: true)
            let stored = try Self.open(far.settings.root, beside: far)
            #expect(unconfirmed.isEmpty)
            #expect(far.revocations.revokes("ci"))
            #expect(stored.names == ["ci"])
        }
    }
}
