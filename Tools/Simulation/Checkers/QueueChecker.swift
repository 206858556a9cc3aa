internal import ClusterModel
internal import Gossip

/// Checks the bounds on memory and traffic: the member table is at most as large as the cluster ever was, and all else
/// is a multiple of it.
package struct QueueChecker: Sendable {
    /// A factor for all bounds; tests of the checker change it.
    package var scale = 1.0
    private var sent: [Int] = []

    /// The allowance for probes, in addition to a node's budget for one period and a burst.
    private static let probeBytesPerMember = 1_200

    package init() {}

    /// Returns the exceeded bounds; call it once per period.
    package mutating func violations(_ cluster: ClusterSimulation) -> [String] {
        var found: [String] = []
        let identities = Set(cluster.nodes.map(\.identity)).count
        for (index, node) in cluster.nodes.enumerated() {
            let kept = node.membership.footprint
            func check(_ what: String, _ count: Int, _ limit: Int) {
                guard Double(count) > Double(limit) * scale else { return }
                found.append("bound 6: n\(index) keeps \(count) \(what), \(limit) are allowed")
            }
            check("members", kept.members, identities)
            check("suspicions", kept.suspicions, kept.members)
            check("probes", kept.probes, 2 * kept.members + 8)
            check("probes for others", kept.relayedProbes, Membership.relayedProbesMax)
            check("exchanges", kept.exchanges, 16)
            check("membership broadcasts", kept.membershipBroadcasts, 2 * kept.members)
            check("load broadcasts", kept.loadBroadcasts, kept.members)
            check("user records", kept.userBroadcasts, Membership.userBroadcastsMax)
            let before = sent.indices.contains(index) ? sent[index] : 0
            let bytes = node.bytesSent - before
            let budget = 3 * cluster.configuration.bytesPerSecond + Self.probeBytesPerMember * kept.members
            if Double(bytes) > Double(budget) * scale {
                found.append("bound 6: n\(index) sent \(bytes) bytes in one period, \(budget) are allowed")
            }
        }
        sent = cluster.nodes.map(\.bytesSent)
        return found
    }
}
