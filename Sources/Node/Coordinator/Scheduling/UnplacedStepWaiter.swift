internal import ClusterModel
internal import Gossip
internal import Interfaces
internal import LLB
internal import OCI
internal import Scheduler
internal import Solver
internal import Synchronization
internal import Tasks

/// Lets steps wait for a node that can run them (`--placement-timeout`), and counts them for autoscalers.
final class UnplacedStepWaiter: Sendable {
    /// The interval between checks of a waiting step.
    static let pollInterval = Duration.milliseconds(250)
    /// A node that failed the step and has crashed is declared dead within this time.
    ///
    /// If it is still alive afterwards, the step stops waiting and reports that failure.
    private static let failureDetectionTimeout = Duration.seconds(15)

    enum Outcome {
        /// The step did not wait: a node can run it, or it is not a step that waits.
        case notNeeded
        case nodeAppeared
        /// Also after cancellation.
        case timedOut
    }

    private let timeout: Duration
    private let scheduler: SchedulerShell
    private let clock: any NodeClock
    private let counts = Mutex<[String: Int]>([:])

    init(timeout: Duration, scheduler: SchedulerShell, clock: any NodeClock) {
        self.clock = clock
        self.timeout = timeout
        self.scheduler = scheduler
    }

    /// The steps that wait now, by the architecture of the node that they need.
    var waiting: [String: Int] { counts.withLock { $0 } }

    /// Returns when some node satisfies one of the `choices`, or after the timeout.
    func wait(for work: Dispatcher.Work, _ choices: [PlacementConstraints]) async -> Outcome {
        // A step does not wait for optional devices, or if it must stay at its coordinator.
        guard timeout > .zero, case .exec = work.vertex.operation.op, !work.assignment.requiresOptionalDevices,
            let first = choices.first, first.coordinator == nil, (first.platform ?? .host).os == "linux"
        else { return .notNeeded }
        let architecture = first.nativeArchitecture ?? Platform.host.architecture
        guard UnplacedSteps.architectures.contains(architecture),
            await !canPlace(choices, excluding: work.assignment.excluded)
        else { return .notNeeded }

        let line = "waiting up to \(timeout.components.seconds) s for a node with a slot for \(first.summary)"
        work.broadcaster.status(.started(line))
        counts.withLock { $0[architecture, default: 0] += 1 }
        defer {
            counts.withLock { $0[architecture, default: 0] -= 1 }
            work.broadcaster.status(.done(line))
        }
        let start = clock.elapsed
        while clock.elapsed - start < timeout, (try? await clock.sleep(for: Self.pollInterval)) != nil {
            if await canPlace(choices, excluding: work.assignment.excluded) { return .nodeAppeared }
            if clock.elapsed - start > Self.failureDetectionTimeout, await canPlace(choices, excluding: []) { break }
        }
        return .timedOut
    }

    private func canPlace(_ choices: [PlacementConstraints], excluding excluded: [PeerID]) async -> Bool {
        for var constraints in choices {
            constraints.excludedNodes += excluded
            if await scheduler.canPlace(constraints) { return true }
        }
        return false
    }
}
