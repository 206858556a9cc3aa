internal import CacheMap
internal import Cluster
internal import ClusterModel
internal import Interfaces
internal import Logging
internal import Scheduler
internal import Synchronization
internal import Tasks
internal import Telemetry

/// A step that runs on this node for all requesters that wait for it, local or remote.
///
/// A follower receives the output from the beginning, and makes its client session available to the step. The run
/// continues until it ends or has no followers left (`StepSubscribers`), even if the build that started it ends first.
final class SharedRun: Sendable {
    /// A requester that waits for the run.
    struct Follower: Sendable {
        var observer: StepRequest.Observer
        var session: (any StepSession)?
        /// Tracks whether the waiting peer has disconnected or its build has failed over.
        var link: RequesterConnection?
    }

    private struct State {
        var followers: [(number: Int, follower: Follower)] = []
        var subscribers = StepSubscribers()
        var hasStarted = false
        /// Bounded by the log limit of a step.
        var logs: [(stream: Int, bytes: [UInt8])] = []
        /// The latest status of each progress id.
        var statuses: [ProgressStatus] = []
        /// The starts of the step's process; `StepAttempts` bounds them.
        var attempts: [StepStart] = []
    }

    /// The build that has started it.
    let build: BuildID?
    private let outcome = Promise<StepRequest.Outcome>()
    private let state = Mutex(State())
    /// Cancels the step.
    private let abandon: @Sendable () -> Void
    /// Starts a grace period, after which `gracePeriodExpired` must be called with the given number.
    private let orphaned: @Sendable (SharedRun, Int) -> Void

    init(
        build: BuildID? = nil, abandon: @escaping @Sendable () -> Void,
        orphaned: @escaping @Sendable (SharedRun, Int) -> Void
    ) {
        self.build = build
        self.abandon = abandon
        self.orphaned = orphaned
    }

    /// See `StepSubscribers.isInterrupted`; a step that still runs when it has an outcome got that from another node.
    var isInterrupted: Bool { outcome.outcome != nil || state.withLock(\.subscribers.isInterrupted) }

    /// The combined client sessions of all followers.
    var session: SharedSession {
        SharedSession { [weak self] in
            self?.state.withLock { state in state.followers.compactMap(\.follower.session) } ?? []
        }
    }

    /// Broadcasts the step's events to all followers under one lock, so that all see the same order.
    var observer: StepRequest.Observer {
        StepRequest.Observer(
            started: { [self] in
                broadcast({ state in
                    state.hasStarted = true
                    state.subscribers.started()
                }) { $0.started() }
            },
            log: { [self] stream, bytes in
                broadcast({ $0.logs.append((stream, bytes)) }) { $0.log(stream, bytes) }
            },
            progress: { [self] status in
                broadcast({ state in
                    state.statuses.removeAll { $0.id == status.id }
                    state.statuses.append(status)
                }) { $0.progress(status) }
            },
            attemptBegan: { [self] start in broadcast({ $0.attempts.append(start) }) { $0.attemptBegan(start) } },
            measured: { [self] usage in broadcast({ _ in }) { $0.measured(usage) } },
            interrupted: { [self] cause in broadcast({ _ in }) { $0.interrupted(cause) } })
    }

    private func broadcast(_ update: (inout State) -> Void, _ body: (StepRequest.Observer) -> Void) {
        state.withLock { state in
            update(&state)
            for (_, follower) in state.followers { body(follower.observer) }
        }
    }

    func end(_ result: Result<StepRequest.Outcome, any Error>) { outcome.settle(result) }

    /// Waits for the step's outcome; returns nil if all followers had left and it is being cancelled.
    func follow(_ follower: Follower) async throws -> StepRequest.Outcome? {
        guard let number = join(follower) else { return nil }
        return try await outcome(for: number)
    }

    /// Waits for the outcome as the follower with that number, which leaves when this call ends.
    func outcome(for number: Int) async throws -> StepRequest.Outcome {
        defer { leave(number) }
        return try await outcome.value
    }

    /// Adds a follower and replays the events so far; returns its number, or nil if the step is being cancelled.
    func join(_ follower: Follower) -> Int? {
        state.withLock { state in
            guard let number = state.subscribers.join() else { return nil }
            if state.hasStarted { follower.observer.started() }
            for status in state.statuses {
                follower.observer.progress(status)
            }
            for start in state.attempts { follower.observer.attemptBegan(start) }
            for log in state.logs { follower.observer.log(log.stream, log.bytes) }
            state.followers.append((number, follower))
            return number
        }
    }

    private func leave(_ number: Int) {
        apply { state in
            let link: RequesterConnection? = state.followers.first { $0.number == number }?.follower.link
            state.followers.removeAll { $0.number == number }
            return state.subscribers.leave(
                number, isLost: link?.isLost == true, isInterrupted: link?.isInterrupted == true)
        }
    }

    /// Reports that no build has rejoined the run in time; returns whether that cancels it.
    func gracePeriodExpired(_ gracePeriod: Int) -> Bool {
        var isStopped = false
        apply { [isOver = outcome.outcome != nil] state in
            let effect = state.subscribers.gracePeriodExpired(gracePeriod)
            isStopped = effect == .stop && !isOver
            return effect
        }
        return isStopped
    }

    /// Whether the run is still in that grace period: no build has rejoined it.
    func isInGracePeriod(_ gracePeriod: Int) -> Bool { state.withLock { $0.subscribers.gracePeriod == gracePeriod } }

    /// Reports that another node is now running the same step.
    func superseded() { apply { $0.subscribers.superseded() } }

    /// Waits until the run ends or the task is cancelled, without counting as a follower.
    func waitUntilEnded() async { _ = try? await outcome.value }

    private func apply(_ decide: (inout State) -> StepSubscribers.Effect) {
        let effect = state.withLock { decide(&$0) }
        guard outcome.outcome == nil else { return }
        switch effect {
        case .keepRunning: break
        case .startGracePeriod(let gracePeriod): orphaned(self, gracePeriod)
        case .stop: abandon()
        }
    }
}

extension SharedRun.Follower {
    /// Creates the follower for the requester of `execution`.
    init(_ execution: StepRun, _ observer: StepRequest.Observer) {
        self.init(observer: observer, session: execution.session, link: execution.link)
    }
}

/// The steps that run on this node under a claim, one per key.
final class SharedRuns: Sendable {
    private let runs = Mutex<[CacheKey: SharedRun]>([:])

    func add(_ run: SharedRun, for key: CacheKey) { runs.withLock { $0[key] = run } }

    func remove(_ run: SharedRun, for key: CacheKey) {
        runs.withLock { runs in
            if runs[key] === run { runs[key] = nil }
        }
    }

    func run(of key: CacheKey) -> SharedRun? { runs.withLock { $0[key] } }
}

/// Keeps steps running after their coordinator is lost, because the build may fail over and rejoin them.
///
/// Only steps that have started are kept, so the slots bound their number. A step that finishes meanwhile stores its
/// record as usual.
package final class OrphanedRuns: Sendable {
    /// The time for which an orphaned step keeps running.
    static let orphanTimeout = Duration.seconds(120)

    /// Returns once a client's identity is revoked; throws `CancellationError`.
    package typealias RevocationWait = @Sendable (_ identity: String) async throws -> Void

    /// Nil where no identity can be revoked.
    private let waitUntilRevoked: RevocationWait?
    private let jobs: TaskRegistry
    private let logger: Logger
    private let clock: any NodeClock
    private let orphanTimeout: Duration
    private let activities: Activities

    init(
        jobs: TaskRegistry, logger: Logger, clock: any NodeClock, orphanTimeout: Duration = orphanTimeout,
        activities: Activities, waitUntilRevoked: RevocationWait? = nil
    ) {
        self.activities = activities
        self.waitUntilRevoked = waitUntilRevoked
        self.jobs = jobs
        self.logger = logger
        self.clock = clock
        self.orphanTimeout = orphanTimeout
    }

    /// Keeps the run for `orphanTimeout`, or until its client is revoked or its build is cancelled.
    ///
    /// `gracePeriod` is the number that `StepSubscribers` gave this wait.
    func keep(_ run: SharedRun, _ gracePeriod: Int, step: String, of build: BuildIdentity? = nil) {
        logger.info(
            "the coordinator of a step is unreachable; the step keeps running in case its build fails over",
            metadata: ["step": "\(step)", "seconds": "\(orphanTimeout.components.seconds)"])
        let remove = build.map { build in
            activities.add(
                .init(
                    kind: .steps, reference: build.id.rawValue, scope: build.scope, client: build.client,
                    isListed: { run.isInGracePeriod(gracePeriod) }, stop: { run.gracePeriodExpired(gracePeriod) }))
        }
        jobs.start(for: .current) { [self] in
            defer { remove?() }
            _ = try? await withTimeout(orphanTimeout, clock: clock) { [self] in
                guard let client = build?.client, !client.isEmpty, let waitUntilRevoked else {
                    return await run.waitUntilEnded()
                }
                try await firstToEnd(run.waitUntilEnded) { try await waitUntilRevoked(client) }
            }
            guard run.gracePeriodExpired(gracePeriod), !Task.isCancelled else { return }
            logger.warning(
                "no build resumed an orphaned step; the step is cancelled, and a later build will run it again",
                metadata: ["step": "\(step)", "seconds": "\(orphanTimeout.components.seconds)"])
        }
    }
}
