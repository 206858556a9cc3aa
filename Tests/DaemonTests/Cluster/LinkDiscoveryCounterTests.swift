import Interfaces
import Testing

@testable import Daemon

@Suite(.timeLimit(.minutes(1)))
struct LinkDiscoveryCounterTests {
    @Test(arguments: [false, true])
    func `status counts malformed DNS packets on the local links`(usesMulticastDNS: Bool) async throws {
        try await TestCluster.with(1, change: { $0.cluster.usesMulticastDNS = usesMulticastDNS }) { cluster in
            let node = cluster.nodes[0]
            #expect((node.peers.discovery != nil) == usesMulticastDNS)
            #expect(await node.gossip().counters["mdns.malformed"] != nil)
        }
    }
}
