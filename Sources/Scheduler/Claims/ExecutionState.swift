package import ClusterModel
package import Solver

/// Decides how an executor obtains a step's result: from a local record, from another node's run, or by running it.
///
/// An arbiter's cached outcome may predate a garbage collection or a crash, so each record is confirmed with a holder.
package struct ExecutionState: Sendable {
    /// The number of records that may fail confirmation before the step runs here without a claim.
    package static let rejectionsMax = 3

    package enum Event: Sendable {
        case started
        /// The local record of the key; nil on a cache miss.
        case lookedUp(FoundRecord?)
        /// The claim ended with the outcome of another node's run.
        case outcome(ClaimOutcome)
        /// The record of the last queried holder; nil if it has none or did not answer.
        case confirmed(FoundRecord?)
    }

    package enum Effect: Hashable, Sendable {
        /// Look up the key in the local records.
        case lookUp
        /// Claim the key, and run the step if the claim is granted.
        ///
        /// The arbiter drops the cached outcome of the rejected holder.
        case claim(rejecting: PeerID?)
        /// Ask a holder, which may be this node, whether it has the record.
        case confirm(at: PeerID)
        case take(FoundRecord)
        case fail(VertexFailure)
        case runUnclaimed
    }

    private var rejections = 0
    /// The holders of the current outcome that have not been queried yet.
    private var unconfirmed: [PeerID] = []
    /// The first holder of the latest outcome; a further claim means that this outcome was rejected.
    private var firstHolder: PeerID?

    package init() {}

    /// Handles an event and returns the next action.
    package mutating func handle(_ event: Event) -> Effect {
        precondition(rejections < Self.rejectionsMax, "an event arrived after \(rejections) rejected records")
        switch event {
        case .started: return .lookUp
        case .lookedUp(let record): return record.map { .take($0) } ?? .claim(rejecting: firstHolder)
        case .outcome(.failed(let failure)): return .fail(failure)
        case .outcome(.record(let record)):
            unconfirmed = record.result.holders.nodes
            firstHolder = unconfirmed.first
            return confirmNext()
        case .confirmed(let record): return record.map { .take($0) } ?? confirmNext()
        }
    }

    private mutating func confirmNext() -> Effect {
        guard unconfirmed.isEmpty else { return .confirm(at: unconfirmed.removeFirst()) }
        rejections += 1
        return rejections < Self.rejectionsMax ? .lookUp : .runUnclaimed
    }
}
