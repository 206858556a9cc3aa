import CacheMap
import CacheRecords
import Cluster
import ClusterModel
import Foundation
import Interfaces
import LLB
import Sodium
import SwiftProtobuf
import Testing

@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// The calls that an unchanged build makes at a node that has none of its results.
@Suite(.serialized, .timeLimit(.minutes(3))) struct LookaheadTests {
    /// Twenty steps, of which every other one counts an input by content.
    private static func definition() throws -> Pb_Definition {
        var graph = TestGraph()
        let directory = graph.directory()
        var last = graph.run("cat /proc/sys/kernel/random/uuid > /o", on: directory)
        for step in 1..<20 {
            last = graph.run("echo \(step) >> /o", on: last, reading: step.isMultiple(of: 2) ? nil : directory)
        }
        return try graph.definition(for: last)
    }

    private static func build(at node: Node, in scope: CacheScope, _ cluster: TestCluster) async throws -> [UInt8] {
        var request = BuildRequest(reference: UUID().uuidString, session: cluster.session(UUID().uuidString))
        request.identity.scope = scope
        let handle = try await node.builds.beginBuild(request)
        let result = try await handle.load(definition())
        let output = try await handle.readFile(result, path: "/o", range: nil)
        _ = try await handle.run(exporting: BuildResult(references: .single(result)))
        return output
    }

    @Test(arguments: ["", "shop"])
    func `one call returns the records of a whole chain`(path: String) async throws {
        let (key, scope) = (try ClusterKey.generate(), try PeerMessage.scope(path))
        try await TestCluster.with(2, keys: { _ in ClusterKeyRing(primary: key) }) { cluster in
            let (holder, cold) = (cluster.nodes[0], cluster.nodes[1])
            try await cold.setDraining(node: "n1", true)
            let first = try await Self.build(at: holder, in: scope, cluster)
            try await cold.setDraining(node: "n1", false)
            let keys = try holder.store.entries(worth: 0).map(\.key)
            try await TestCluster.wait("the keys are advertised") {
                await cold.digests.holders(of: keys).allSatisfy { !$0.isEmpty }
            }
            // With a link, the record is requested together with the query, and must not be requested again.
            let link = try await cold.cluster.open(.profiles, to: holder.cluster.selfID)
            link.reset()
            let peers = [cold.cluster.selfID, holder.cluster.selfID]
            #expect(await cold.cluster.linked(among: peers) == [holder.cluster.selfID])
            let calls = "services.have.streamsAccepted"
            let (before, executed) = (await holder.links().counters[calls] ?? 0, await cluster.executed())
            #expect(try await Self.build(at: cold, in: scope, cluster) == first)
            #expect(await cluster.executed() == executed)
            #expect(await holder.links().counters[calls] == before + 1)
        }
    }
}
