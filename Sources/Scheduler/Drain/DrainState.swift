/// Decides what a draining node does next, and when its drain is over.
///
/// Results are copied from the first moment on, while builds and steps go on, so that little is lost if the node is killed
/// before its limit. The drain is complete after a pass over the results during which the node had no work.
package struct DrainState: Sendable {
    /// The node at one moment.
    package struct Status: Sendable {
        /// Builds that it leads, or clients that may begin one.
        package var builds = 0
        /// Steps and pushes that run or wait here, for any coordinator.
        package var steps = 0
        /// Results that it has made since its start.
        package var resultCount: UInt64 = 0
        /// Whether another node takes work.
        package var hasTargets = false
        /// Whether the pass that was ordered last is under way.
        package var isReplicating = false

        /// An idle node that is alone.
        package init() {}
    }

    /// Something that the node has to do now.
    package enum Action: Hashable, Sendable {
        /// Begin a pass that gives the results to other nodes.
        case replicate
        /// End the steps of other coordinators, which reschedule them.
        case evictSteps
        /// Ask clients to take their builds to another node.
        case migrateBuilds
        /// `isLate`: the limit has ended the drain.
        case end(timedOut: Bool)
    }

    /// Between two passes while there is work.
    private static let passInterval = Duration.seconds(2)
    /// Steps move a fifth of the limit before it, and at most so long: the last results need that time.
    private static let reserveMax = Duration.seconds(5)
    /// Builds move after half of the limit, and at most so long: those that end sooner need not send their files again.
    private static let migrationDelayMax = Duration.seconds(10)

    private let timeout: Duration
    private var lastPassAt: Duration?
    /// `made` at the beginning of the last pass; nil if the node has had work since.
    private var resultsBeforeIdlePass: UInt64?

    /// Begins a drain that takes `limit` at most.
    package init(timeout: Duration) { self.timeout = timeout }

    /// The orders for what the node looks like, `elapsed` after the beginning.
    package mutating func actions(for status: Status, after elapsed: Duration) -> [Action] {
        let isIdle = status.builds == 0 && status.steps == 0
        if !isIdle || status.resultCount != resultsBeforeIdlePass { resultsBeforeIdlePass = nil }
        if status.isReplicating { lastPassAt = elapsed }
        if resultsBeforeIdlePass != nil, !status.isReplicating { return [.end(timedOut: false)] }
        // Without a target, a step would only restart on a node that is also draining.
        let evictsSteps = status.steps > 0 && status.hasTargets && elapsed >= timeout - min(timeout / 5, Self.reserveMax)
        var moves: [Action] = evictsSteps ? [.evictSteps] : []
        if status.builds > 0, status.hasTargets, elapsed >= min(timeout / 2, Self.migrationDelayMax) { moves += [.migrateBuilds] }
        guard elapsed < timeout else { return moves + [.end(timedOut: true)] }
        let isDue = lastPassAt.map { elapsed - $0 >= Self.passInterval } ?? true
        guard !status.isReplicating, isIdle || isDue else { return moves }
        lastPassAt = elapsed
        resultsBeforeIdlePass = isIdle ? status.resultCount : nil
        return moves + [.replicate]
    }
}
