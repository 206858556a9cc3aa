package import CacheMap
package import ClusterModel
internal import OCI
package import Solver

/// Identifies one node's claim on a cache key.
///
/// The claim lasts as long as its stream.
package struct ClaimID: Hashable, Sendable, Comparable {
    package var number: UInt64

    package init(number: UInt64) { self.number = number }

    package static func < (left: ClaimID, right: ClaimID) -> Bool { left.number < right.number }
}

/// The outcome of the work on a claimed key.
package enum ClaimOutcome: Hashable, Sendable {
    case record(FoundRecord)
    /// The step itself failed, so it would also fail for the waiting claims.
    case failed(VertexFailure)
}

/// Grants the right to execute a cache key to one claim at a time, so that each key runs once in the cluster.
///
/// Invariant: at most one open claim holds a key. A claim ends with its outcome, or with its stream if the claimant
/// died or was cancelled; the next waiting claim is then granted. Recent outcomes are cached, so that a claim that
/// arrives before the cache map has spread the key receives the record.
package struct ClaimArbiter: Sendable {
    /// The time between calls of `expireOutcomes`; far longer than the cache map takes to spread a key.
    package static let expiryInterval = Duration.seconds(120)
    /// Outcomes expire early when this many have arrived in one interval; each takes a few kB.
    package static let outcomesPerIntervalMax = 16_384
    /// The maximum number of claims that wait for one key.
    ///
    /// Further claims are refused, and their claimants retry.
    package static let waitersMax = 4_096

    package enum Effect: Hashable, Sendable {
        case grant(ClaimID)
        /// Notify a waiting claim of the node that holds the key.
        case notify(ClaimID, holder: PeerID)
        case answer(ClaimID, ClaimOutcome)
        /// Too many claims are waiting: end this claim's stream.
        case refuse(ClaimID)
    }

    private struct Claim: Sendable {
        var key: CacheKey
        /// The claimant, which is reported to waiting claims.
        var node: PeerID?
    }

    private struct Entry: Sendable {
        var holder: ClaimID
        var waiters: [ClaimID] = []
    }

    private var entries: [CacheKey: Entry] = [:]
    /// Claims that hold a key or wait for one.
    private var claims: [ClaimID: Claim] = [:]
    private var finished: [CacheKey: FoundRecord] = [:]
    /// The keys that have finished in the current interval.
    private var recent: Set<CacheKey> = []

    package init() {}

    /// The number of keys that are currently held.
    package var heldCount: Int { entries.count }

    /// Opens a claim.
    ///
    /// If the key is held, the claim waits and is notified of the holder.
    ///
    /// `rejected` names a holder whose record could not be confirmed; the cached outcome that lists it is dropped.
    package mutating func claim(
        _ key: CacheKey, by id: ClaimID, from node: PeerID? = nil, rejecting rejected: PeerID? = nil
    ) -> [Effect] {
        precondition(claims[id] == nil, "claim \(id.number) is already open and was repeated for \(key)")
        if let rejected, let known = finished[key], known.result.holders.contains(.node(rejected)) {
            finished[key] = nil
        }
        if let record = finished[key] { return [.answer(id, .record(record))] }
        guard var entry = entries[key] else {
            entries[key] = Entry(holder: id)
            claims[id] = Claim(key: key, node: node)
            return [.grant(id)]
        }
        guard entry.waiters.count < Self.waitersMax else { return [.refuse(id)] }
        entry.waiters.append(id)
        entries[key] = entry
        claims[id] = Claim(key: key, node: node)
        return notify([id], holder: entry.holder)
    }

    private func notify(_ waiters: [ClaimID], holder: ClaimID) -> [Effect] {
        claims[holder]?.node.map { node in waiters.map { .notify($0, holder: node) } } ?? []
    }

    /// Ends the holder's claim and sends its outcome to all waiting claims.
    ///
    /// If the claim does not hold the key, it is released and the outcome is ignored.
    package mutating func finish(_ id: ClaimID, with outcome: ClaimOutcome) -> [Effect] {
        guard let key = claims[id]?.key, let entry = entries[key], entry.holder == id else { return release(id) }
        entries[key] = nil
        claims[id] = nil
        for waiter in entry.waiters {
            let claim = claims.removeValue(forKey: waiter)
            precondition(claim?.key == key, "claim \(waiter.number) waits for \(key) and is open for another key")
        }
        if case .record(let record) = outcome { cacheRecord(record, for: key) }
        return entry.waiters.map { .answer($0, outcome) }
    }

    /// Ends a claim whose stream closed without an outcome.
    package mutating func release(_ id: ClaimID) -> [Effect] {
        guard let key = claims.removeValue(forKey: id)?.key else { return [] }
        guard var entry = entries[key] else {
            preconditionFailure("claim \(id.number) is open for \(key), which nobody holds")
        }
        guard entry.holder == id else {
            entry.waiters.removeAll { $0 == id }
            entries[key] = entry
            return []
        }
        guard !entry.waiters.isEmpty else {
            entries[key] = nil
            return []
        }
        entry.holder = entry.waiters.removeFirst()
        entries[key] = entry
        return [.grant(entry.holder)] + notify(entry.waiters, holder: entry.holder)
    }

    /// Removes a lost node from the cached outcomes, and drops those without another holder.
    package mutating func nodeLost(_ node: PeerID) {
        for key in finished.keys.sorted() {
            finished[key]?.result.holders.removeAll { $0 == .node(node) }
            if finished[key]?.result.holders.isEmpty == true { finished[key] = nil }
        }
    }

    /// Drops the outcomes from before the previous call.
    package mutating func expireOutcomes() {
        finished = finished.filter { recent.contains($0.key) }
        recent = []
    }

    private mutating func cacheRecord(_ record: FoundRecord, for key: CacheKey) {
        if recent.count >= Self.outcomesPerIntervalMax { expireOutcomes() }
        finished[key] = record
        recent.insert(key)
    }
}
