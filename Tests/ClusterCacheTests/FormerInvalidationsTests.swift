import CacheMap
import ClusterModel
import Foundation
import OCI
import Testing

@testable import CacheRecords
@testable import ClusterCache
@testable import Daemon
@testable import NodeFixtures

@Suite(.timeLimit(.minutes(1)))
struct FormerInvalidationsTests {
    private static let key = CacheKey(Digest.of([1]))

    /// Writes a refresh in the scope `shop`, the revocation of the Unix seconds 5 to 8, and a horizon.
    private static func writeFormerTables(in root: String) throws {
        try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        let store = try RecordStore(path: root + "/records.sqlite")
        let rule = "70622d72756c6531" + String(repeating: "0", count: 32) + "0000000500000009"
        let statements = [
            "CREATE TABLE invalidations (key BLOB PRIMARY KEY, generation INTEGER NOT NULL, holder INTEGER) WITHOUT ROWID",
            """
            CREATE TABLE invalidation_scopes (
                key BLOB PRIMARY KEY REFERENCES invalidations (key) ON DELETE CASCADE, scope TEXT NOT NULL
            ) WITHOUT ROWID
            """,
            "CREATE TABLE invalidation_horizon (generation INTEGER NOT NULL)",
            "INSERT INTO invalidations VALUES (x'\(key.digest.hex)', 70, -1), (x'\(rule)', 20, NULL)",
            "INSERT INTO invalidation_scopes VALUES (x'\(key.digest.hex)', 'shop')",
            "INSERT INTO invalidation_horizon VALUES (30)",
        ]
        for statement in statements { _ = try store.rows(statement) }
    }

    @Test func `invalidations and revocations move out of the record store, and reach the peers`() async throws {
        let former = { (settings: inout NodeConfiguration) in
            guard settings.name == "n0" else { return }
            do { try Self.writeFormerTables(in: settings.root) } catch { Issue.record(error) }
        }
        try await TestCluster.with(2, change: former) { cluster in
            let (node, peer) = (cluster.nodes[0], cluster.nodes[1])
            // Reading fails if the tables are dropped between its queries.
            try await TestCluster.wait("the tables are dropped") { (try? node.store.formerInvalidations()) == [] }
            try await TestCluster.wait("the peer has both maps") {
                let table = peer.records.invalidations.table
                return table.entries.count == 2 && table.revocationGeneration > 0
            }
            var selection = ResultSelection()
            (selection.since, selection.before) = (5, 9)
            let scope = try #require(CacheScope("shop"))
            let refresh = Invalidation(
                key: Self.key, generation: 70, reason: .replaced(by: PeerID(rawValue: .max)), scope: scope)
            let stored = try Invalidations(
                maps: node.separateMaps(in: node.settings.root), users: ResultUsers(), seed: 0
            ) { _ in }
            for table in [stored.table, peer.records.invalidations.table] {
                #expect(Set(table.entries.values) == [refresh, .horizon(30, of: .root)])
                #expect(Array(table.revocations.entries) == [ResultRevocation(selection, generation: 20)])
            }
        }
    }
}
