import ClusterModel
import Foundation
import Interfaces
import OCI
import Testing

@testable import CacheMap
@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

@Suite(.timeLimit(.minutes(1))) struct MissedRefreshTests {
    @Test(arguments: [false, true])
    func `a node keeps its older results only if it had the entries that have expired`(wasAway: Bool) async throws {
        try await TestCluster.with(1) { cluster in
            let node = cluster.nodes[0]
            var graph = TestGraph()
            let step = graph.run("cat /proc/sys/kernel/random/uuid > /o", on: graph.directory())
            let definition = try graph.definition(for: step)
            func build() async throws -> [UInt8] {
                let handle = try await node.builds.beginBuild(
                    BuildRequest(reference: UUID().uuidString, session: cluster.session(UUID().uuidString)))
                let result = try await handle.load(definition)
                let output = try await handle.readFile(result, path: "/o", range: nil)
                _ = try await handle.run(exporting: BuildResult(references: .single(result)))
                return output
            }
            let (first, invalidations) = (try await build(), node.records.invalidations)
            let entry = Invalidation(
                key: CacheKey(Digest.of([1])), generation: invalidations.nextGeneration(),
                reason: .replaced(by: PeerID(rawValue: 1)), isClusterLocal: true)
            if !wasAway { await invalidations.apply([entry]) }
            await invalidations.apply([.expiry(entry.generation, of: .root)])
            let second = try await build()
            #expect((second != first) == wasAway)
            #expect(try await build() == second)
        }
    }
}
