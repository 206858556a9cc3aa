internal import Cluster
internal import Execution
internal import Interfaces
internal import Synchronization
internal import Tasks

/// Tells the peers that found this node busy when they have to query it again; the counterpart of `PeerLoads`.
final class LoadWatch: Sendable {
    /// The time after which a peer queries again, even if nothing has changed.
    static let durationMax = Duration.seconds(30)
    /// The interval between two checks of the load, a quarter of that between two rounds of rebalancing.
    private static let interval = Duration.milliseconds(50)

    private let slots: Slots
    private let steps: WaitingSteps
    private let clock: any NodeClock
    private let jobs: TaskRegistry
    /// The next change, by whether the peers were told that this node is rebalancing; they all share one check.
    private let changes = Mutex<[Bool: Promise<Void>]>([:])

    init(executor: Executor, clock: any NodeClock) {
        (slots, steps, jobs) = (executor.slots, executor.waiting, executor.jobs)
        self.clock = clock
    }

    /// Returns when a slot is free, when a node that `wasRebalancing` no longer is, or after at most `durationMax`.
    func waitForChange(wasRebalancing: Bool) async throws {
        let fresh = Promise<Void>()
        let change = changes.withLock { changes in
            let change = changes[wasRebalancing] ?? fresh
            changes[wasRebalancing] = change
            return change
        }
        if change === fresh {
            jobs.start { [self] in
                let end = clock.elapsed + Self.durationMax
                while isBusy, !wasRebalancing || steps.isRebalancing, clock.elapsed < end {
                    guard (try? await clock.sleep(for: Self.interval)) != nil else { break }
                }
                changes.withLock { $0[wasRebalancing] = nil }
                fresh.fulfil(())
            }
        }
        try await change.value
    }

    private var isBusy: Bool {
        let load = steps.load(of: slots)
        return load.queued > 0 || load.running >= slots.count
    }
}
