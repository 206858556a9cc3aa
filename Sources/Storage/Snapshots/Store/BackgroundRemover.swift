internal import Dispatch
internal import Files
internal import Synchronization

/// Removes the empty directories that a commit leaves, beside the next step.
///
/// A file system that discards freed blocks at once takes a millisecond for each of them. The next start removes those that a
/// crash leaves (`CrashCleanup`).
package final class BackgroundRemover: Sendable {
    /// Trees that wait; beyond them a caller removes its own, so commits cannot outrun the disk.
    static let waitingMax = 32

    private let queue = DispatchQueue(label: "sweeper")
    private let state = Mutex((isOn: false, waiting: 0))

    /// From now on trees go later; whoever calls this has to call `finish`.
    package func begin() { state.withLock { $0.isOn = true } }

    /// Blocks until no tree waits; later ones go at once.
    package func finish() {
        state.withLock { $0.isOn = false }
        queue.sync {}
    }

    /// The name must not be used again.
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
