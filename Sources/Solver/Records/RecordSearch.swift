package import ClusterModel

/// Searches for a record among the peers whose cache-map digests contain its key.
///
/// A digest hit is only a hint. A few peers are queried in parallel by datagram. The record is then requested from one
/// at a time, the least busy first, until one returns it.
///
/// A peer with an open link gets that request together with the query, which saves a round trip, and is tried first
/// if it holds the key. Other peers do not, because a false positive is not worth a new link.
package struct RecordSearch: Sendable {
    /// The number of peers with a digest hit that are queried in parallel.
    package static let queriedMax = 3

    /// A peer's answer to whether it holds the key.
    package enum Answer: Hashable, Sendable {
        /// No answer arrived in time.
        case timedOut
        case denied
        /// The peer holds the key; `load` is its number of running and queued steps.
        case held(load: Int)
    }

    package enum Event: Sendable {
        /// The live peers whose digests contain the key.
        case hinted([PeerID])
        case answered([PeerID: Answer])
        /// The requested record; nil if the peer has none or did not answer.
        case confirmed(FoundRecord?)
    }

    package enum Effect: Hashable, Sendable {
        /// Query these peers in parallel for the key.
        case ask([PeerID])
        /// Get the record from that peer.
        case confirm(at: PeerID)
        case found(FoundRecord)
        case missed
    }

    private let prefetching: PeerID?
    private var queried: [PeerID] = []
    /// The peers that reported holding the key.
    private var holders: [PeerID] = []
    /// The peers from which the record has not been requested yet.
    private var candidates: [PeerID] = []
    private var confirming: PeerID?

    /// `prefetching` is the peer from which the caller has already requested the record.
    package init(prefetching: PeerID? = nil) { self.prefetching = prefetching }

    /// Handles an event and returns the next action.
    package mutating func handle(_ event: Event) -> Effect {
        switch event {
        case .hinted(let peers):
            precondition(queried.isEmpty, "the search was restarted after \(queried.count) peers were queried")
            queried = Array(peers.prefix(Self.queriedMax))
            return queried.isEmpty ? .missed : .ask(queried)
        case .answered(let answers):
            precondition(answers.count == queried.count, "\(answers.count) answers to \(queried.count) queries")
            rank(answers)
            return confirmNext()
        case .confirmed(let record):
            guard let peer = confirming else { preconditionFailure("a record arrived without a request") }
            guard var record else { return confirmNext() }
            // The other holders of the key can each serve a share of a pull. One that has another result of the key
            // refuses, which costs a round trip.
            record.result.holders += holders.filter { $0 != peer }.map(Holder.node)
            return .found(record)
        }
    }

    /// Orders the holders by load, followed by the peers that did not answer in time.
    private mutating func rank(_ answers: [PeerID: Answer]) {
        let ranked = queried.compactMap { peer -> (load: Int, peer: PeerID)? in
            switch answers[peer] ?? .timedOut {
            case .timedOut: (.max, peer)
            case .denied: nil
            case .held(let load): (peer == prefetching ? -1 : load, peer)
            }
        }.sorted { $0 < $1 }
        candidates = ranked.map(\.peer)
        holders = candidates.filter { (answers[$0] ?? .timedOut) != .timedOut }
    }

    private mutating func confirmNext() -> Effect {
        confirming = candidates.first
        guard let peer = confirming else { return .missed }
        candidates.removeFirst()
        return .confirm(at: peer)
    }
}
