internal import Cluster
internal import Synchronization
internal import Tasks

/// One directory's hold on the cluster-wide write lock of its cache mount, shared by the steps in the directory.
///
/// A commit holds the lock while it looks for conflicts. A step that is likely to conflict holds it while it runs. A
/// wait is bounded by the step timeout of the holders, and by the failure detector.
final class MountWriteLock: Sendable {
    /// Releases one hold; it must be called once.
    typealias Release = @Sendable () -> Void

    /// The time after a grant for which further steps may share it; later ones queue behind other nodes.
    private static let admissionPeriod = Duration.seconds(30)

    private struct State {
        /// The time of the grant, and the promise that ends it.
        var grant: (time: ContinuousClock.Instant, end: Promise<Void>)?
        var isRequested = false
        var holders = 0
        var waiters = 0
        /// Fulfilled at the next grant or release.
        var changed = Promise<Void>()

        mutating func notify() { exchange(&changed, with: Promise()).fulfil(()) }

        mutating func release() {
            grant.take()?.end.fulfil(())
            notify()
        }
    }

    private let state = Mutex(State())

    /// Waits for the lock; `joinsLate` shares a grant of any age.
    ///
    /// - Throws: `CancellationError`.
    func acquire(_ lock: MountLock, joinsLate: Bool, jobs: TaskRegistry) async throws -> Release {
        state.withLock { $0.waiters += 1 }
        defer {
            state.withLock {
                $0.waiters -= 1
                if $0.waiters == 0, $0.holders == 0 { $0.release() }
            }
        }
        while true {
            let (changed, requests) = state.withLock { state -> (Promise<Void>?, Bool) in
                guard let grant = state.grant else { return (state.changed, !exchange(&state.isRequested, with: true)) }
                guard joinsLate || .now < grant.time + Self.admissionPeriod else { return (state.changed, false) }
                state.holders += 1
                return (nil, false)
            }
            guard let changed else { return { self.leave() } }
            if requests { jobs.start { await self.request(lock) } }
            try await changed.value
        }
    }

    /// Shares the lock if this directory has it.
    func join() -> Release? {
        let isHeld = state.withLock { state in
            if state.holders > 0 { state.holders += 1 }
            return state.holders > 0
        }
        guard isHeld else { return nil }
        return { self.leave() }
    }

    private func leave() {
        state.withLock {
            $0.holders -= 1
            if $0.holders == 0 { $0.release() }
        }
    }

    private func request(_ lock: MountLock) async {
        let (granted, end) = ((try? await lock.acquire()) ?? [], Promise<Void>())
        state.withLock { state in
            (state.grant, state.isRequested) = ((.now, end), false)
            if state.waiters == 0 { state.release() } else { state.notify() }
        }
        await lock.hold(granted) { try? await end.value }
    }
}
