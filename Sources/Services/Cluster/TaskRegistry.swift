internal import Synchronization
package import Tasks
package import Telemetry

/// Owns a node's unstructured tasks, so that they can be cancelled by name and awaited at shutdown.
///
/// A solver's work has no parent task: it starts with an effect, ends with an event, and may be cancelled by a later
/// effect. Reusing a name does not cancel the older task; that task only loses its name.
package final class TaskRegistry: Sendable {
    private struct State {
        var named: [String: (number: UInt64, task: Task<Void, Never>)] = [:]
        var all: [UInt64: Task<Void, Never>] = [:]
        var count: UInt64 = 0
        var isStopped = false
    }

    private let state = Mutex(State())

    package init() {}

    /// Whether `stop` was called.
    package var isStopped: Bool { state.withLock { $0.isStopped } }

    /// Starts `work`; does nothing after `stop`.
    ///
    /// The work belongs to no build unless `trace` names one, because it may outlive its caller's build or serve many.
    /// For the same reason, it has no disk account.
    package func start(
        _ name: String? = nil, for trace: BuildTraceContext? = nil, _ work: @escaping @Sendable () async -> Void
    ) {
        _ = tryStart(name, for: trace, work)
    }

    fileprivate func tryStart(
        _ name: String?, for trace: BuildTraceContext?, _ work: @escaping @Sendable () async -> Void
    ) -> Bool {
        state.withLock { state in
            guard !state.isStopped else { return false }
            state.count += 1
            let number = state.count
            let task = Task { [weak self] in
                await BuildTraceContext.$current.withValue(trace) { await DiskWrite.charging(nil, work) }
                self?.ended(number, name)
            }
            state.all[number] = task
            if let name { state.named[name] = (number, task) }
            return true
        }
    }

    private func ended(_ number: UInt64, _ name: String?) {
        state.withLock { state in
            state.all[number] = nil
            if let name, state.named[name]?.number == number { state.named[name] = nil }
        }
    }

    /// Cancels the newest task with this name, if it is still running.
    package func cancel(_ name: String) {
        // Cancel outside the lock: the task's cancellation handlers run in this call and may re-enter.
        state.withLock { $0.named[name]?.task }?.cancel()
    }

    /// Cancels all tasks and waits for them.
    package func stop() async {
        let tasks = state.withLock { state in
            state.isStopped = true
            return state.all.sorted { $0.key < $1.key }.map(\.value)
        }
        for task in tasks { task.cancel() }
        for task in tasks { await task.value }
    }
}

extension SingleFlight {
    /// Creates an instance whose work belongs to no build, and is cancelled when `jobs` stops.
    package convenience init(jobs: TaskRegistry) { self.init { jobs.tryStart(nil, for: nil, $0) } }
}
