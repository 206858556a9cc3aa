import ClusterModel
import OCI
import Scheduler
import Solver
import Testing

/// Where copies of clients' directories are looked for.
@Suite struct ContextReplicaPlacementTests {
    private let members = (1...7).map { PeerID(rawValue: $0) }

    @Test func `whoever leads a build after its home asks the node that has the copy`() throws {
        for number in UInt8(0)..<100 {
            let directory = Digest.of([number])
            for coordinator in members {
                let owner = try #require(ContextReplicaPlacement.owner(of: directory, coordinator: coordinator, among: members))
                #expect(owner != coordinator)
                // The home's death may be known or not, and a node may have joined.
                let others = members.filter { $0 != coordinator }
                for known in [others, members, members + [PeerID(rawValue: 8)]] {
                    #expect(ContextReplicaPlacement.candidates(for: directory, among: known).contains(owner))
                }
            }
        }
    }

    @Test func `a node alone gives no copy away`() {
        #expect(ContextReplicaPlacement.owner(of: Digest.of([1]), coordinator: members[0], among: [members[0]]) == nil)
    }
}
