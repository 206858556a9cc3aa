/// Decides what a draining node does next, and when its drain is complete.
///
/// Results are replicated from the start, while builds and steps continue, so that little is lost if the node is killed
/// before the timeout. The drain is complete after a replication pass during which the node had no work.
package struct DrainState: Sendable {
    /// The node's state at one moment.
    package struct Status: Sendable {
        /// The builds that it coordinates, or the clients that may start one.
        package var builds = 0
        /// The steps and exports that are running or queued here, for any coordinator.
        package var steps = 0
        /// The number of results that it has produced since it started.
        package var resultCount: UInt64 = 0
        /// Whether another node is in service.
        package var hasTargets = false
        /// Whether the last replication pass is still running.
        package var isReplicating = false

        /// Creates the status of an idle node without peers.
        package init() {}
    }

    /// An action for the node to take now.
    package enum Action: Hashable, Sendable {
        /// Start a pass that replicates the results to other nodes.
        case replicate
        /// Cancel the steps of other coordinators, which place them again.
        case evictSteps
        /// Ask clients to move their builds to another node.
        case migrateBuilds
        /// End the drain, because it is complete or has timed out.
        case end(timedOut: Bool)
    }

    /// The pause between two passes while the node has work.
    private static let passInterval = Duration.seconds(2)
    /// Steps are evicted a fifth of the timeout before its end, but at most this early, to leave time to replicate the
    /// last results.
    private static let reserveMax = Duration.seconds(5)
    /// Builds migrate after half of the timeout, but at most this late.
    ///
    /// Builds that end sooner need not upload their files again.
    private static let migrationDelayMax = Duration.seconds(10)

    private let timeout: Duration
    private var lastPassAt: Duration?
    /// `resultCount` at the start of the last pass; nil if the node has had work since.
    private var resultsBeforeIdlePass: UInt64?

    /// Starts a drain.
    package init(timeout: Duration) { self.timeout = timeout }

    /// Returns the actions for the node's status, `elapsed` after the start of the drain.
    package mutating func actions(for status: Status, after elapsed: Duration) -> [Action] {
        let isIdle = status.builds == 0 && status.steps == 0
        if !isIdle || status.resultCount != resultsBeforeIdlePass { resultsBeforeIdlePass = nil }
        if status.isReplicating { lastPassAt = elapsed }
        if resultsBeforeIdlePass != nil, !status.isReplicating { return [.end(timedOut: false)] }
        // Without a target, an evicted step would only restart on another draining node.
        let evictsSteps =
            status.steps > 0 && status.hasTargets && elapsed >= timeout - min(timeout / 5, Self.reserveMax)
        var moves: [Action] = evictsSteps ? [.evictSteps] : []
        if status.builds > 0, status.hasTargets, elapsed >= min(timeout / 2, Self.migrationDelayMax) {
            moves += [.migrateBuilds]
        }
        guard elapsed < timeout else { return moves + [.end(timedOut: true)] }
        let isDue = lastPassAt.map { elapsed - $0 >= Self.passInterval } ?? true
        guard !status.isReplicating, isIdle || isDue else { return moves }
        lastPassAt = elapsed
        resultsBeforeIdlePass = isIdle ? status.resultCount : nil
        return moves + [.replicate]
    }
}
