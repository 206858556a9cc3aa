internal import Dispatch
internal import Files
internal import Synchronization

/// Removes the directories and duplicates that a commit leaves in the background, so that the next step need not wait.
///
/// On a file system with online discard, each removal takes a millisecond. After a crash, `CrashRecovery` removes the
/// rest.
package final class BackgroundRemover: Sendable {
    /// The queue limit; beyond it, callers remove their directories themselves, so commits cannot outrun the disk.
    static let waitingMax = 32

    private let queue = DispatchQueue(label: "sweeper")
    private let state = Mutex((isOn: false, waiting: 0))

    /// Enables background removal; the caller must later call `finish`.
    package func begin() { state.withLock { $0.isOn = true } }

    /// Waits for the queue to drain; later removals are synchronous.
    package func finish() {
        state.withLock { $0.isOn = false }
        queue.sync {}
    }

    /// Removes a directory, whose name must not be reused.
    func remove(_ path: String) {
        let isTaken = state.withLock { state in
            guard state.isOn, state.waiting < Self.waitingMax else { return false }
            state.waiting += 1
            queue.async { [self] in
                FileTree.remove(path)
                self.state.withLock { $0.waiting -= 1 }
            }
            return true
        }
        if !isTaken { FileTree.remove(path) }
    }
}
