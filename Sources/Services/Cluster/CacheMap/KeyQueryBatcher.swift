internal import CacheMap
internal import ClusterModel
internal import Solver

/// Batches queries for single keys into datagrams, and routes the answers to their waiters.
package struct KeyQueryBatcher: Sendable {
    typealias Waiter = CheckedContinuation<RecordSearch.Answer, Never>

    var exchange: HaveExchange
    private let datagramBytesMax: Int
    private var gathered: [PeerID: [(key: CacheKey, waiter: Waiter)]] = [:]
    private var waiting: [HaveExchange.QueryID: [Waiter]] = [:]

    /// Numbers queries from `first` on.
    ///
    /// `datagramBytesMax` is the maximum payload of a direct datagram.
    package init(first: UInt32, datagramBytesMax: Int) {
        exchange = HaveExchange(first: first)
        self.datagramBytesMax = datagramBytesMax
    }

    /// Adds a key to the next query to `peer`.
    ///
    /// Returns true for the first key, whose caller must send the query.
    mutating func add(_ key: CacheKey, _ peer: PeerID, _ waiter: Waiter) -> Bool {
        gathered[peer, default: []].append((key, waiter))
        return gathered[peer]?.count == 1
    }

    mutating func send(to peer: PeerID, at now: MonotonicInstant) -> [HaveExchange.Effect] {
        var rest = (gathered.removeValue(forKey: peer) ?? [])[...]
        var effects: [HaveExchange.Effect] = []
        while !rest.isEmpty {
            let some = rest.prefix(HaveQuery.keysPerDatagram(bytes: datagramBytesMax - DigestMessage.tagBytes))
            guard !some.isEmpty else {
                for item in rest { item.waiter.resume(returning: .timedOut) }
                return effects
            }
            rest = rest.dropFirst(some.count)
            let (id, more) = exchange.sendQuery(
                some.map(\.key), peer, datagramBytesMax: datagramBytesMax - DigestMessage.tagBytes, at: now)
            waiting[id] = some.map(\.waiter)
            effects += more
        }
        return effects
    }

    /// Resumes the waiters, and returns the numbers of confirmed and denied keys.
    mutating func finish(_ id: HaveExchange.QueryID, _ answer: HaveResponse) -> (confirmed: Int, denied: Int) {
        let waiters = waiting.removeValue(forKey: id) ?? []
        for (waiter, bytes) in zip(waiters, answer.sizes) {
            waiter.resume(returning: bytes == nil ? .denied : .held(load: Int(answer.running) + Int(answer.queued)))
        }
        let confirmed = answer.sizes.count { $0 != nil }
        return (confirmed, answer.sizes.count - confirmed)
    }

    mutating func giveUp(_ id: HaveExchange.QueryID) {
        for waiter in waiting.removeValue(forKey: id) ?? [] { waiter.resume(returning: .timedOut) }
    }
}
