package import ClusterModel
package import Solver

/// How an executor comes to the result of a step: by its own record, by another node's run, or by a run of its own.
///
/// The arbiter's memory may be older than a collection or a crash, so a holder has the last word on its record.
package struct ExecutionState: Sendable {
    /// Records of others that may fail their confirmation before the step runs here.
    package static let rejectionsMax = 3

    package enum Event: Sendable {
        case begun
        /// This node's own record of the key; nil when there is none.
        case looked(FoundRecord?)
        /// The claim ended with what another node made of the key.
        case outcome(ClaimOutcome)
        /// The record that the holder asked last has; nil when it has none, or does not answer.
        case confirmed(FoundRecord?)
    }

    package enum Effect: Hashable, Sendable {
        /// Look for the key among this node's own records.
        case look
        /// Claim the key, and run the step if it is granted.
        ///
        /// The arbiter forgets records of the rejected holder.
        case claim(rejecting: PeerID?)
        /// Ask a holder, which may be this node, whether it has the record.
        case confirm(at: PeerID)
        case take(FoundRecord)
        case fail(VertexFailure)
        case runUnclaimed
    }

    private var rejected: PeerID?
    private var rejections = 0
    /// The outcome that is being confirmed, and its holders that were not asked yet.
    private var unconfirmed: [PeerID] = []
    private var firstHolder: PeerID?

    package init() {}

    /// Takes what was found out and returns what to do next.
    package mutating func handle(_ event: Event) -> Effect {
        precondition(rejections < Self.rejectionsMax, "a step goes on after \(rejections) rejected records")
        switch event {
        case .begun: return .look
        case .looked(let record): return record.map { .take($0) } ?? .claim(rejecting: rejected)
        case .outcome(.failed(let failure)): return .fail(failure)
        case .outcome(.record(let record)):
            unconfirmed = record.result.holders
            firstHolder = unconfirmed.first
            return confirmNext()
        case .confirmed(let record): return record.map { .take($0) } ?? confirmNext()
        }
    }

    private mutating func confirmNext() -> Effect {
        guard unconfirmed.isEmpty else { return .confirm(at: unconfirmed.removeFirst()) }
        rejected = firstHolder
        rejections += 1
        return rejections < Self.rejectionsMax ? .look : .runUnclaimed
    }
}
