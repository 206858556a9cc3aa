package import ClusterModel
internal import OCI

/// Decides when a node compares its records with those of a peer after a network partition.
///
/// During a partition both sides may run the same step. Afterwards each node requests the peer's results for the keys
/// that it recorded meanwhile, and adopts those that rank before its own (`ResultRank`). If its own results rank first,
/// it asks the peer to compare too, because the peer may not have noticed the partition. A result is only replaced by
/// one of lower rank, so all nodes converge on the lowest.
package struct Reconciliation: Sendable {
    /// The time for which a member may be unreachable before it is suspected, given the timeouts of probes and queries.
    package static let detectionMarginSeconds: Int64 = 60
    /// The maximum number of consecutive failed comparisons with one peer.
    package static let attemptsMax = 20
    /// The maximum number of tracked unreachable members; the one that has been unreachable longest is dropped.
    package static let unreachableMax = 4_096

    /// Times are Unix seconds of this node's clock.
    package enum Event: Hashable, Sendable {
        case suspected(PeerID, at: Int64)
        case refuted(PeerID)
        case died(PeerID, at: Int64)
        /// A member has returned, restarted or joined.
        ///
        /// `started` is the start time that it reports.
        case up(PeerID, started: Int64, at: Int64)
        /// A peer requests a comparison, because its results rank before this node's.
        case requested(PeerID, since: Int64)
        case compared(PeerID, number: UInt64)
        case failed(PeerID, number: UInt64)
        /// The retry delay after a failure has passed.
        case retryDue(PeerID)
    }

    package enum Effect: Hashable, Sendable {
        /// Compare the records stored since then, and report `compared` or `failed`.
        ///
        /// Only the latest comparison with a peer counts, because an earlier one may have covered a shorter period.
        case compare(PeerID, since: Int64, number: UInt64)
        /// Report `retryDue` after a delay.
        case scheduleRetry(PeerID)
    }

    private struct Comparison: Sendable {
        var since: Int64
        var number: UInt64
        var failures = 0
    }

    /// The start time of this node.
    private let started: Int64
    private var unreachable: [PeerID: Int64] = [:]
    private var open: [PeerID: Comparison] = [:]
    private var count: UInt64 = 0

    package init(started: Int64) { self.started = started }

    package mutating func handle(_ event: Event) -> [Effect] {
        switch event {
        case .suspected(let peer, let now), .died(let peer, let now): leave(peer, at: now)
        case .refuted(let peer): if open[peer] == nil { unreachable[peer] = nil }
        case .up(let peer, let began, let now):
            // A member that was never seen has been partitioned from this node since the later of their starts.
            let since = unreachable.removeValue(forKey: peer) ?? min(max(started, began), now)
            return begin(peer, since: since - Self.detectionMarginSeconds)
        case .requested(let peer, let since): return begin(peer, since: since)
        case .compared(let peer, let number): if open[peer]?.number == number { open[peer] = nil }
        case .failed(let peer, let number):
            guard open[peer]?.number == number, let failures = open[peer]?.failures else { return [] }
            precondition(failures < Self.attemptsMax, "comparison \(number) with \(peer) failed \(failures) times")
            open[peer]?.failures = failures + 1
            guard failures + 1 < Self.attemptsMax else {
                // Try again when the member next returns.
                if let since = open.removeValue(forKey: peer)?.since {
                    remember(peer, since: since + Self.detectionMarginSeconds)
                }
                return []
            }
            return [.scheduleRetry(peer)]
        case .retryDue(let peer): return compare(peer)
        }
        return []
    }

    private mutating func begin(_ peer: PeerID, since: Int64) -> [Effect] {
        count += 1
        open[peer] = Comparison(since: min(since, open[peer]?.since ?? .max), number: count)
        return compare(peer)
    }

    private func compare(_ peer: PeerID) -> [Effect] {
        guard let comparison = open[peer] else { return [] }
        return [.compare(peer, since: comparison.since, number: comparison.number)]
    }

    private mutating func leave(_ peer: PeerID, at now: Int64) {
        // An unfinished comparison must still be made.
        let since = open.removeValue(forKey: peer).map { $0.since + Self.detectionMarginSeconds } ?? now
        remember(peer, since: min(since, unreachable[peer] ?? .max))
    }

    private mutating func remember(_ peer: PeerID, since: Int64) {
        unreachable[peer] = since
        guard unreachable.count > Self.unreachableMax,
            let longest = unreachable.min(by: { ($0.value, $0.key) < ($1.value, $1.key) })
        else {
            return
        }
        unreachable[longest.key] = nil
        precondition(
            unreachable.count == Self.unreachableMax,
            "\(unreachable.count) members are away, \(Self.unreachableMax) at most")
    }
}

/// Orders the results of one cache key; the lowest rank wins.
///
/// Partitioned nodes may both have run a step. The order is total and depends only on the results, so all nodes choose
/// the same one regardless of arrival order: the older result wins, then the one with the smaller layer digests. Clocks
/// need not agree; a wrong clock only makes the other result win.
package struct ResultRank: Hashable, Sendable, Comparable {
    /// Nanoseconds since 1970; 0 for results that no step produced, such as images.
    let created: Int64
    /// A digest of all outputs of the result.
    let id: Digest

    package init(_ outputs: [LayerChain?]) {
        created = outputs.flatMap { $0?.layers.compactMap(\.created) ?? [] }.max() ?? 0
        // A missing output differs from an empty one.
        id = Digest.of(outputs.flatMap { [UInt8($0 == nil ? 0 : 1)] + ($0?.id.bytes ?? []) })
    }

    package static func < (left: ResultRank, right: ResultRank) -> Bool {
        (left.created, left.id) < (right.created, right.id)
    }
}
