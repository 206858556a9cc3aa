internal import Cluster
internal import Execution
internal import Scheduler
internal import Synchronization
internal import Tasks

/// Tells the peers that found this node busy when they have to query it again.
///
/// It is the shell of `LoadWatchers`, and the counterpart of `PeerLoads`.
final class LoadWatch: Sendable {
    private typealias Watchers = LoadWatchers<Promise<Void>>

    /// The longest time that a peer waits for a notification.
    static let durationMax = Watchers.durationMax

    private let executor: Executor
    private let clock: any NodeClock
    private let watchers = Mutex(Watchers())

    init(executor: Executor, clock: any NodeClock) {
        self.executor = executor
        self.clock = clock
    }

    /// Returns when a slot is free, when a node that `wasRebalancing` no longer is, or after at most `durationMax`.
    func waitForChange(wasRebalancing: Bool) async throws {
        let (change, now) = (Promise<Void>(), clock.elapsed)
        let isFirst = watchers.withLock { watchers in
            defer { watchers.add(change, wasRebalancing: wasRebalancing, at: now) }
            return watchers.isEmpty
        }
        if isFirst {
            executor.jobs.start { [self] in
                while (try? await clock.sleep(for: Watchers.interval)) != nil {
                    guard notify(at: clock.elapsed) else { return }
                }
                // The node is stopping, so all watches expire.
                _ = notify(at: clock.elapsed + Self.durationMax)
            }
        }
        try await change.value
    }

    /// Notifies the peers that are due; returns whether others remain.
    private func notify(at now: Duration) -> Bool {
        let (load, isRebalancing) = (executor.waiting.load(of: executor.slots), executor.waiting.isRebalancing)
        let free = load.queued > 0 ? 0 : max(0, executor.slots.effectiveCount - load.running)
        let (due, isEmpty) = watchers.withLock {
            ($0.check(freeSlots: free, isRebalancing: isRebalancing, at: now), $0.isEmpty)
        }
        for change in due { change.fulfil(()) }
        return !isEmpty
    }
}
