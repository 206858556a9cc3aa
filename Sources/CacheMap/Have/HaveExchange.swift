package import ClusterModel

/// Queries peers for exact keys by datagram, and reports when a stream must be used instead.
///
/// It is a pure state machine: pass in responses and the time, and perform the returned effects.
package struct HaveExchange: Sendable {
    package enum Effect: Sendable, Hashable {
        case send(HaveQuery, to: PeerID)
        /// The peer has responded to a query.
        case answered(QueryID, HaveResponse, by: PeerID)
        /// The query timed out or does not fit a datagram; use a stream instead.
        case unanswered(QueryID, by: PeerID)
    }

    /// Identifies one query to one peer.
    package struct QueryID: Hashable, Sendable {
        package let number: UInt32
    }

    private struct Query: Sendable {
        var peer: PeerID
        var keys: [CacheKey]
        var deadline: MonotonicInstant
    }

    /// The timeout of a query: four round trips of a slow link, or a busy event loop.
    package static let responseTimeout: Duration = .milliseconds(100)
    /// The maximum number of outstanding queries; further ones use streams.
    package static let queriesMax = 1_024

    private var queries: [UInt32: Query] = [:]
    private var number: UInt32

    /// `first` must differ between starts, so that a late response to the previous process is not mistaken for a
    /// current one.
    package init(first: UInt32) { number = first }

    /// Queries `peer`.
    ///
    /// The outcome is an effect of this call or a later one.
    package mutating func sendQuery(
        _ keys: [CacheKey], _ peer: PeerID, datagramBytesMax: Int, at now: MonotonicInstant
    ) -> (QueryID, [Effect]) {
        number &+= 1
        let id = QueryID(number: number)
        let request = HaveQuery(number: number, keys: keys)
        let fits = keys.count <= HaveQuery.keysPerDatagramMax && request.byteCount <= datagramBytesMax
        guard fits, queries.count < Self.queriesMax else { return (id, [.unanswered(id, by: peer)]) }
        precondition(queries[number] == nil, "question \(number) to \(peer): another of that number is under way")
        queries[number] = Query(peer: peer, keys: keys, deadline: now + Self.responseTimeout)
        return (id, [.send(request, to: peer)])
    }

    /// Handles a response.
    ///
    /// It counts once, and only if it comes from the queried peer and has the right number of keys.
    package mutating func answered(_ answer: HaveResponse, by peer: PeerID) -> [Effect] {
        guard let query = queries[answer.number], query.peer == peer,
            query.keys.count == answer.sizes.count
        else { return [] }
        queries[answer.number] = nil
        return [.answered(QueryID(number: answer.number), answer, by: peer)]
    }

    /// Expires overdue queries.
    package mutating func expire(at now: MonotonicInstant) -> [Effect] {
        let overdue = queries.filter { $0.value.deadline <= now }.sorted { $0.key < $1.key }
        for (number, _) in overdue { queries[number] = nil }
        return overdue.map { .unanswered(QueryID(number: $0.key), by: $0.value.peer) }
    }

    /// The time at which `expire` must be called next.
    package var nextAt: MonotonicInstant? { queries.values.map(\.deadline).min() }
}
