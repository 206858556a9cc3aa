internal import ClusterKeys
internal import ClusterModel
internal import Gossip

/// Checks invariant 11: key rotations during partitions converge on one ring and one primary key, and a removed key
/// decrypts only during its grace period.
///
/// The checker only looks at the current rings and at what was decrypted, not at the rotation's state.
package struct KeyChecker: Sendable {
    /// The tolerance beyond the grace period, in seconds; tests of the checker change it.
    package var slackSeconds: UInt64 = 1
    package var graceSeconds: UInt64 = 0
    /// The jumps of each node's wall clock, which extend its grace periods.
    private var clockSteps: [Int: UInt64] = [:]
    /// The time, by each node's clock, at which its ring first retired a key.
    private var retired: [Int: [KeyFingerprint: UInt64]] = [:]

    package init() {}

    mutating func clockJumped(of node: Int, by seconds: UInt64) { clockSteps[node, default: 0] += seconds }

    mutating func ringChanged(_ ring: KeyRing<SimulatedKey>, of node: Int, at seconds: UInt64) {
        let serving = Set(ring.installed.map(\.fingerprint))
        for rank in ring.removed where !serving.contains(rank.fingerprint) {
            if retired[node]?[rank.fingerprint] == nil { retired[node, default: [:]][rank.fingerprint] = seconds }
        }
        for key in serving { retired[node]?[key] = nil }
    }

    /// Checks that a node may still accept data sealed with `key`; returns the violation, if any.
    func accepted(_ key: KeyFingerprint, by node: Int, at seconds: UInt64) -> String? {
        guard let since = retired[node]?[key] else { return nil }
        let allowed = graceSeconds + slackSeconds + clockSteps[node, default: 0]
        guard seconds > since, seconds - since > allowed else { return nil }
        return "key grace: n\(node) took what key \(key) sealed \(seconds - since) s after its removal"
    }

    /// Returns the violations after partitions have healed and members have had time to exchange their rings.
    ///
    /// `isLate` means that the last rotation was at least a grace period ago.
    package func violations(_ cluster: ClusterSimulation, isLate: Bool) -> [String] {
        var found: [String] = []
        let holders = cluster.running.filter { cluster.nodes[$0].keys != nil }
        guard let first = holders.first, let model = cluster.nodes[first].keys?.rotation.ring else { return [] }
        for index in holders {
            guard let ring = cluster.nodes[index].keys?.rotation.ring else { continue }
            let isSealedAlike = ring.entries[0].fingerprint == model.entries[0].fingerprint
            let isServedAlike = Set(ring.installed.map(\.fingerprint)) == Set(model.installed.map(\.fingerprint))
            if !isSealedAlike { found.append("key agreement: n\(index) seals with another key than n\(first)") }
            if !isServedAlike { found.append("key agreement: n\(index) has other keys in service than n\(first)") }
            if cluster.nodes[index].keys?.kept != ring {
                found.append("key disk: n\(index) would fall back at a restart")
            }
            // A clock that was set back extends the grace period.
            if isLate, clockSteps[index] == nil, ring.entries.contains(where: \.isRetired) {
                found.append("key grace: n\(index) still opens with a removed key")
            }
        }
        return found
    }
}
