internal import Synchronization
package import Tasks

/// The progress of one item within a step, such as a blob download or a wait.
package struct ProgressStatus: Hashable, Sendable {
    /// The text that clients display; a later status with the same id replaces this one.
    package var id: String
    /// The activity, such as `extracting`; may be empty.
    package var action: String
    package var current: Int64
    /// 0 if unknown.
    package var total: Int64
    package var isDone: Bool

    package init(_ id: String, action: String = "", current: Int64 = 0, total: Int64 = 0, isDone: Bool = false) {
        self.id = id
        self.action = action
        self.current = current
        self.total = total
        self.isDone = isDone
    }

    /// An item without counters that has started.
    package static func started(_ id: String) -> ProgressStatus { ProgressStatus(id) }

    /// An item without counters that has completed.
    package static func done(_ id: String) -> ProgressStatus { ProgressStatus(id, isDone: true) }
}

/// Shows clients what a step waits for, as a progress line.
package enum WaitNotice {
    /// Shorter waits are not shown.
    package static let delay = Duration.seconds(1)

    /// Runs `body`, which calls its argument when the wait is over.
    ///
    /// The wait ends with `body` at the latest.
    package static func during<Value: Sendable>(
        _ reason: String, _ progress: @escaping OperationContext.Progress, clock: any NodeClock = SystemClock(),
        _ body: (_ isOver: @escaping @Sendable () -> Void) async throws -> Value
    ) async throws -> Value {
        let line = Line(reason: reason, progress: progress)
        // Cancelled with the end of this scope.
        async let _: Void = line.showLater(on: clock)
        defer { line.end() }
        return try await body { line.end() }
    }

    /// The progress line.
    ///
    /// It is shown at most once, and completed only if it was shown.
    private final class Line: Sendable {
        private enum State {
            case hidden, shown, ended
        }

        private let reason: String
        private let progress: OperationContext.Progress
        private let state = Mutex(State.hidden)

        init(reason: String, progress: @escaping OperationContext.Progress) {
            self.reason = reason
            self.progress = progress
        }

        func showLater(on clock: any NodeClock) async {
            guard (try? await clock.sleep(for: WaitNotice.delay)) != nil else { return }
            state.withLock { state in
                guard state == .hidden else { return }
                state = .shown
                progress(.started(reason))
            }
        }

        func end() {
            state.withLock { state in
                if state == .shown { progress(.done(reason)) }
                state = .ended
            }
        }
    }
}
