package import ClusterModel
internal import OCI

/// Decides when a node compares its records with those of a peer that it could not talk to.
///
/// While the cluster is in two parts each may run the same step. When they meet again, each node asks the members that were
/// away for their results of the keys that it recorded meanwhile, and takes those that rank before its own
/// (`ResultRank`). Where its own rank first it asks the member to compare too, which may not have noticed that they were
/// apart. A result only ever gives way to one of lower rank, so all end with the least.
package struct Reconciliation: Sendable {
    /// A member may be out of reach this long before it is suspected: probes and questions have their time-outs.
    package static let clockMarginSeconds: Int64 = 60
    /// Comparisons with one peer that may fail in a row.
    package static let attemptsMax = 20
    /// Members whose absence is remembered; beyond it, the longest absence is forgotten.
    package static let unreachableMax = 4_096

    /// Times are Unix seconds of this node's clock.
    package enum Event: Hashable, Sendable {
        case suspected(PeerID, at: Int64)
        case refuted(PeerID)
        case died(PeerID, at: Int64)
        /// A member is up that was not: it came back, started again, or joined; `started` is when it says that it began.
        case up(PeerID, started: Int64, at: Int64)
        /// A peer has results that rank before this node's.
        case requested(PeerID, since: Int64)
        case compared(PeerID, number: UInt64)
        case failed(PeerID, number: UInt64)
        /// The pause after a failure is over.
        case retryDue(PeerID)
    }

    package enum Effect: Hashable, Sendable {
        /// Compare what was recorded here since then; `compared` or `failed` follows.
        ///
        /// Only the latest comparison with a peer counts: an earlier one may have looked less far back.
        case compare(PeerID, since: Int64, number: UInt64)
        /// `rested` follows.
        case scheduleRetry(PeerID)
    }

    private struct Comparison: Sendable {
        var since: Int64
        var number: UInt64
        var failures = 0
    }

    /// When this node began.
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
            // Of a member that was never seen: both were there, apart, since the later of their starts.
            let since = unreachable.removeValue(forKey: peer) ?? min(max(started, began), now)
            return begin(peer, since: since - Self.clockMarginSeconds)
        case .requested(let peer, let since): return begin(peer, since: since)
        case .compared(let peer, let number): if open[peer]?.number == number { open[peer] = nil }
        case .failed(let peer, let number):
            guard open[peer]?.number == number, let failures = open[peer]?.failures else { return [] }
            precondition(failures < Self.attemptsMax, "comparison \(number) with \(peer) failed \(failures) times")
            open[peer]?.failures = failures + 1
            guard failures + 1 < Self.attemptsMax else {
                // It may come back in a better state.
                if let since = open.removeValue(forKey: peer)?.since {
                    remember(peer, since: since + Self.clockMarginSeconds)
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
        // What could not be compared yet still has to be.
        let since = open.removeValue(forKey: peer).map { $0.since + Self.clockMarginSeconds } ?? now
        remember(peer, since: min(since, unreachable[peer] ?? .max))
    }

    private mutating func remember(_ peer: PeerID, since: Int64) {
        unreachable[peer] = since
        guard unreachable.count > Self.unreachableMax, let longest = unreachable.min(by: { ($0.value, $0.key) < ($1.value, $1.key) }) else {
            return
        }
        unreachable[longest.key] = nil
        precondition(unreachable.count == Self.unreachableMax, "\(unreachable.count) members are away, \(Self.unreachableMax) at most")
    }
}

/// Which of two results of one key counts: the least.
///
/// Nodes that could not talk to each other may both have run a step. The rule is a total order on what a result itself
/// says, so that all nodes choose alike, whoever they hear of first: the one that was made earlier, then the one whose
/// trees' names are smaller. Clocks need not agree; a wrong one only makes the other result count.
package struct ResultRank: Hashable, Sendable, Comparable {
    /// Nanoseconds since 1970; 0 for results that no step made, such as images.
    let created: Int64
    /// Names all trees of the result.
    let id: Digest

    package init(_ outputs: [LayerChain?]) {
        created = outputs.flatMap { $0?.layers.compactMap(\.created) ?? [] }.max() ?? 0
        // An output that is not there differs from an empty tree.
        id = Digest.of(outputs.flatMap { [UInt8($0 == nil ? 0 : 1)] + ($0?.id.bytes ?? []) })
    }

    package static func < (left: ResultRank, right: ResultRank) -> Bool {
        (left.created, left.id) < (right.created, right.id)
    }
}
