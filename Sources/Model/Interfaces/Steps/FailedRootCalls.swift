internal import Synchronization

/// Lets a step on a rootless node continue after a system call that needs root, and records whether it has made one.
package final class FailedRootCalls: Sendable {
    private let hasOccurred: Atomic<Bool> = Atomic(false)

    package init() {}

    package var isEmpty: Bool { !hasOccurred.load(ordering: .acquiring) }

    /// Records a call, and returns whether it is the first.
    package func add() -> Bool { !hasOccurred.exchange(true, ordering: .acquiringAndReleasing) }
}
