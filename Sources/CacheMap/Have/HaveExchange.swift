package import ClusterModel

/// Asks peers for exact keys by datagram, some at once, and says when a stream has to ask instead.
///
/// A pure state machine: hand in answers and the time, carry out what comes back.
package struct HaveExchange: Sendable {
    package enum Effect: Sendable, Hashable {
        case send(HaveQuery, to: PeerID)
        /// The peer's exact word on one question.
        case answered(QuestionID, HaveResponse, by: PeerID)
        /// No answer in time, or the question is too big for a datagram: ask by stream.
        case unanswered(QuestionID, by: PeerID)
    }

    /// Names one question to one peer.
    package struct QuestionID: Hashable, Sendable {
        package let number: UInt32
    }

    private struct Query: Sendable {
        var peer: PeerID
        var keys: [CacheKey]
        var deadline: MonotonicInstant
    }

    /// A datagram's answer is waited for this long: four round trips of a slow link, or a busy loop.
    package static let responseTimeout: Duration = .milliseconds(100)
    /// Questions under way; beyond it streams are used.
    package static let queriesMax = 1_024

    private var queries: [UInt32: Query] = [:]
    private var number: UInt32

    /// `first` differs from start to start, so that a late answer to the former process is not taken for one to this.
    package init(first: UInt32) { number = first }

    /// Asks `peer`; the question's outcome comes as an effect, of this call or of a later one.
    package mutating func ask(
        _ keys: [CacheKey], _ peer: PeerID, datagramBytesMax: Int, at now: MonotonicInstant
    ) -> (QuestionID, [Effect]) {
        number &+= 1
        let id = QuestionID(number: number)
        let request = HaveQuery(number: number, keys: keys)
        let fits = keys.count <= HaveQuery.keysPerDatagramMax && request.byteCount <= datagramBytesMax
        guard fits, queries.count < Self.queriesMax else { return (id, [.unanswered(id, by: peer)]) }
        precondition(queries[number] == nil, "question \(number) to \(peer): another of that number is under way")
        queries[number] = Query(peer: peer, keys: keys, deadline: now + Self.responseTimeout)
        return (id, [.send(request, to: peer)])
    }

    /// An answer that came: only the one who was asked can give it, once, and about as many keys.
    package mutating func answered(_ answer: HaveResponse, by peer: PeerID) -> [Effect] {
        guard let query = queries[answer.number], query.peer == peer,
            query.keys.count == answer.sizes.count
        else { return [] }
        queries[answer.number] = nil
        return [.answered(QuestionID(number: answer.number), answer, by: peer)]
    }

    /// Gives up what is overdue.
    package mutating func expire(at now: MonotonicInstant) -> [Effect] {
        let overdue = queries.filter { $0.value.deadline <= now }.sorted { $0.key < $1.key }
        for (number, _) in overdue { queries[number] = nil }
        return overdue.map { .unanswered(QuestionID(number: $0.key), by: $0.value.peer) }
    }

    /// When `expire` is to be called next.
    package var nextAt: MonotonicInstant? { queries.values.map(\.deadline).min() }
}
