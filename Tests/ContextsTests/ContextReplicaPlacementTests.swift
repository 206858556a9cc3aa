import ClusterModel
import OCI
import Solver
import Testing

@testable import Contexts

/// The placement of replicas of build contexts.
@Suite struct ContextReplicaPlacementTests {
    private let members = (1...7).map { PeerID(rawValue: $0) }

    @Test func `after a failover the new coordinator queries the node that has the replica`() throws {
        for number in UInt8(0)..<100 {
            let directory = Digest.of([number])
            for coordinator in members {
                let owner = try #require(
                    ContextReplicaPlacement.owner(of: directory, coordinator: coordinator, among: members))
                #expect(owner != coordinator)
                // The old coordinator's death may or may not be known, and a node may have joined.
                let others = members.filter { $0 != coordinator }
                for known in [others, members, members + [PeerID(rawValue: 8)]] {
                    #expect(ContextReplicaPlacement.candidates(for: directory, among: known).contains(owner))
                }
            }
        }
    }

    @Test func `a single node replicates no context`() {
        #expect(ContextReplicaPlacement.owner(of: Digest.of([1]), coordinator: members[0], among: [members[0]]) == nil)
    }
}
