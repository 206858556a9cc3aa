package import ClusterModel
internal import Gossip

/// Checks the membership protocol's time bounds after the last disturbance.
///
/// They limit how long a node may stay suspect (bound 2), stay dead although it answers (2), or stay up although it
/// crashed (3), and how long two member tables may differ (4). A disturbance is the start or end of any fault in the
/// script. The checker uses the simulation's state, not the protocol's.
package struct TimeBoundChecker: Sendable {
    private struct Pair: Hashable, Sendable {
        var observer: Int
        var subject: PeerID
        var bootID: UInt64
        var incarnation: UInt32
    }

    private struct Process: Hashable {
        var id: PeerID
        var bootID: UInt64
    }

    /// The time of the script's last action.
    package var disturbedAt: MonotonicInstant
    /// A factor for all bounds; tests of the checker change it.
    package var scale = 1.0
    private var suspectSince: [Pair: MonotonicInstant] = [:]

    /// The periods for which a stopped process whose kernel answers may stay suspect.
    private static let stalledPeriods = 30.0
    /// The longest flap-damping delay.
    private static let dampedPeriods = 16.0
    private static let slackPeriods = 4.0
    private static let deadThoughAlivePeriods = 30.0
    private static let differingPeriods = 6.0
    private static let healPeriods = 8.0

    package init(from now: MonotonicInstant) { disturbedAt = now }

    /// Returns the maximum length in periods of a suspicion with too few confirmations.
    static func suspicionPeriodsMax(_ cluster: ClusterSimulation) -> Double {
        let log2 = Double(Int.bitWidth - 1 - max(1, cluster.nodes.count).leadingZeroBitCount)
        return cluster.configuration.suspicionPeriodsMax + 2 * log2
    }

    /// Returns the exceeded bounds; call it twice per period.
    package mutating func violations(_ cluster: ClusterSimulation) -> [String] {
        checkSuspicions(cluster) + checkDeaths(cluster) + checkHashes(cluster)
    }

    private func periods(since instant: MonotonicInstant, _ cluster: ClusterSimulation) -> Double {
        (cluster.now - instant).inSeconds / cluster.configuration.period.inSeconds / scale
    }

    private func observers(_ cluster: ClusterSimulation) -> [Int] {
        cluster.running.filter { cluster.nodes[$0].pausedUntil == nil }
    }

    private mutating func checkSuspicions(_ cluster: ClusterSimulation) -> [String] {
        var found: [String] = []
        var seen: [Pair: MonotonicInstant] = [:]
        let usual = max(Self.suspicionPeriodsMax(cluster), Self.dampedPeriods) + Self.slackPeriods
        for observer in observers(cluster) {
            for member in cluster.nodes[observer].membership.members where member.state == .suspect {
                let pair = Pair(
                    observer: observer, subject: member.id, bootID: member.bootID, incarnation: member.incarnation)
                let since = suspectSince[pair] ?? cluster.now
                seen[pair] = since
                let limit = member.condition == .stalled ? Self.stalledPeriods + usual : usual
                guard periods(since: max(since, disturbedAt), cluster) > limit else { continue }
                found.append("bound 2: n\(observer) holds \(member.name) suspect for more than \(limit) T")
            }
        }
        suspectSince = seen
        return found
    }

    private func checkDeaths(_ cluster: ClusterSimulation) -> [String] {
        var found: [String] = []
        let quiet = periods(since: disturbedAt, cluster)
        let crashLimit = Self.suspicionPeriodsMax(cluster) + Self.slackPeriods
        let living = Set(
            cluster.running.map {
                Process(id: ClusterSimulation.id(of: cluster.nodes[$0].identity), bootID: cluster.nodes[$0].boots)
            })
        for observer in observers(cluster) {
            for member in cluster.nodes[observer].membership.members {
                let isLiving = living.contains(Process(id: member.id, bootID: member.bootID))
                if !isLiving, member.isUp, quiet > crashLimit {
                    found.append("bound 3: n\(observer) holds crashed \(member.name) for up after \(crashLimit) T")
                }
                guard isLiving, member.state == .dead, quiet > Self.deadThoughAlivePeriods else { continue }
                found.append("bound 2: n\(observer) holds \(member.name) for dead though it answers")
            }
        }
        return found
    }

    /// Checks that all tables are equal after 6 periods without a change and 8 without a disturbance.
    private mutating func checkHashes(_ cluster: ClusterSimulation) -> [String] {
        let hashes = Set(observers(cluster).map { cluster.nodes[$0].membership.stateHash })
        guard hashes.count > 1 else { return [] }
        guard periods(since: cluster.changedAt, cluster) > Self.differingPeriods,
            periods(since: disturbedAt, cluster) > Self.healPeriods
        else { return [] }
        return ["bound 4: \(hashes.count) state hashes though nothing changed for \(Self.differingPeriods) T"]
    }
}
