import Interfaces
import Testing

@testable import Daemon
@testable import NodeFixtures

@Suite(.timeLimit(.minutes(1)))
struct LinkDiscoveryCounterTests {
    @Test(arguments: [false, true])
    func `status has a counter of malformed mDNS packets, whether or not mDNS is enabled`(
        usesMulticastDNS: Bool
    ) async throws {
        try await TestCluster.with(1, change: { $0.cluster.usesMulticastDNS = usesMulticastDNS }) { cluster in
            let node = cluster.nodes[0]
            #expect((node.peers.discovery != nil) == usesMulticastDNS)
            #expect(await node.gossip().counters["mdns.malformed"] != nil)
        }
    }
}
