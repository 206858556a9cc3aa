package import ClusterModel
package import Solver

/// Counts the starts of a step's process in one build, and decides whether there may be another.
///
/// The count travels with the step. So retries on one node and on other nodes share one limit, and do not multiply.
package struct StepAttempts: Hashable, Sendable {
    /// The most starts of a step, whatever their causes.
    package static let startsMax = 10

    package private(set) var count: Int
    /// The first reason for another start since the last one; nil if none is known here.
    private var cause: StepStart.Cause?

    /// Continues after `count` starts.
    package init(count: Int = 0) { self.count = count }

    /// Records why a run or a placement gave no result; later reasons, such as a refusal by the next node, follow from it.
    package mutating func interrupted(by cause: StepStart.Cause) { self.cause = self.cause ?? cause }

    /// Allows a start on this node, and returns its cause if that is known here.
    ///
    /// - Throws: the step's final failure if it has started too often.
    package mutating func start() throws(VertexFailure) -> StepStart.Cause? {
        guard count < Self.startsMax else {
            throw VertexFailure(
                "the step was started \(count) times without a usable result; `peerbuild explain` lists the causes")
        }
        count += 1
        return cause.take()
    }

    /// Counts a start that a node has reported to the coordinator, and returns its cause.
    package mutating func started(reporting reported: StepStart.Cause?) -> StepStart.Cause {
        let known = cause.take()
        count += 1
        return count == 1 ? .first : reported ?? known ?? .rebuild
    }
}
