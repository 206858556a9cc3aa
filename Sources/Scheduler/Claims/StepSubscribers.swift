/// Tracks the requesters that wait for a running step, and decides when the step is cancelled.
///
/// The step runs while it has a subscriber. If the last subscriber was lost, for example because its coordinator died,
/// the step continues for a grace period, because the build may fail over to another node. A new subscriber ends the
/// grace period: if it then cancels, the step stops at once.
package struct StepSubscribers: Sendable {
    package enum Effect: Hashable, Sendable {
        case keepRunning
        /// Keep running without subscribers, and call `gracePeriodExpired` with this number later.
        case startGracePeriod(Int)
        /// Cancel the step; no subscriber can join any more.
        case stop
    }

    private var count = 0
    private var waiting: Set<Int> = []
    /// The number of the current grace period; nil while there are subscribers.
    package private(set) var gracePeriod: Int?
    private var hasStarted = false
    private var isSuperseded = false
    private var isStopped = false
    /// Whether the cluster is the cause if the step is cancelled: always, unless its last client has cancelled it.
    package private(set) var isInterrupted: Bool = true

    package init() {}

    /// Records that the step's process has started.
    ///
    /// Before that, cancelling the step loses no work.
    package mutating func started() { hasStarted = true }

    /// Adds a subscriber and returns its number; nil if the step is being cancelled.
    package mutating func join() -> Int? {
        guard !isStopped else { return nil }
        count += 1
        waiting.insert(count)
        gracePeriod = nil
        return count
    }

    /// Removes a subscriber.
    ///
    /// `isLost` means that its connection broke before it cancelled the step, and `isInterrupted` that it has cancelled
    /// the step to run it again or to load its result.
    package mutating func leave(_ number: Int, isLost: Bool, isInterrupted: Bool = false) -> Effect {
        guard waiting.remove(number) != nil, waiting.isEmpty else { return .keepRunning }
        guard isLost, hasStarted, !isSuperseded else { return stop(isInterrupted: isLost || isInterrupted) }
        count += 1
        gracePeriod = count
        return .startGracePeriod(count)
    }

    /// Ends a grace period; it has no effect if a subscriber has joined since.
    package mutating func gracePeriodExpired(_ number: Int) -> Effect {
        gracePeriod == number ? stop(isInterrupted: true) : .keepRunning
    }

    /// Records that another node runs the same step.
    ///
    /// Builds that fail over will find that run, so no grace period is needed.
    package mutating func superseded() -> Effect {
        isSuperseded = true
        return waiting.isEmpty && !isStopped ? stop(isInterrupted: true) : .keepRunning
    }

    private mutating func stop(isInterrupted: Bool) -> Effect {
        self.isInterrupted = isInterrupted
        gracePeriod = nil
        isStopped = true
        return .stop
    }
}
