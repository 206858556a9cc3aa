package import ClusterModel
package import Solver

/// Counts the starts of a step's process in one build, and decides whether there may be another.
///
/// The count travels with the step. So retries on one node and on other nodes share one limit, and do not multiply.
package struct StepAttempts: Hashable, Sendable {
    /// A failure that another attempt on the same node may avoid.
    package enum Failure: Hashable, Sendable, CaseIterable {
        case diskFull, corruptData
        /// The step was OOM-killed while other steps held much of the memory.
        case outOfMemory
    }

    package enum Action: Hashable, Sendable {
        case retryHere(Preparation)
        /// The coordinator gets the failure, and chooses another node if one may succeed.
        case report
    }

    package enum Preparation: Hashable, Sendable {
        case collectGarbage(isLast: Bool)
        case fetchInputs
        /// Wait until no other step runs on the node.
        case runAlone
    }

    /// The most starts of a step, whatever their causes.
    package static let startsMax = 10

    /// The most retries in one placement, including those of attempts that failed before a process started.
    package static let retriesHereMax = 4

    package private(set) var count: Int
    /// The failures that were retried in this placement.
    private var retried: [Failure] = []
    /// The first reason for another start since the last one; nil if none is known here.
    package private(set) var cause: StepStart.Cause?

    /// Continues after `count` starts.
    package init(count: Int = 0) { self.count = count }

    /// Records why a run or a placement gave no result; later reasons, such as a refusal by the next node, follow from it.
    package mutating func interrupted(by cause: StepStart.Cause) { self.cause = self.cause ?? cause }

    /// Whether the step was OOM-killed here, and must not share the node again.
    package var runsAlone: Bool { retried.contains(.outOfMemory) }

    /// Decides whether the node that has the step tries it again.
    package mutating func next(after failure: Failure) -> Action {
        let earlier = retried.count { $0 == failure }
        guard count < Self.startsMax, retried.count < Self.retriesHereMax else { return .report }
        let (preparation, cause): (Preparation, StepStart.Cause)
        switch failure {
        // The first collection frees what the step seemed to need, and the second one all that it can.
        case .diskFull where earlier < 2:
            preparation = .collectGarbage(isLast: earlier == 1)
            cause = .diskFull
        case .corruptData:
            preparation = .fetchInputs
            cause = .corruptData
        case .outOfMemory where earlier == 0:
            preparation = .runAlone
            cause = .outOfMemory
        case .diskFull, .outOfMemory: return .report
        }
        retried.append(failure)
        interrupted(by: cause)
        return .retryHere(preparation)
    }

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
