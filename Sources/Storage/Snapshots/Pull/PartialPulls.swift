internal import Files
internal import Glibc
package import OCI
internal import Synchronization

/// The unfinished pulls of a store: their data on disk, and a lock per layer.
///
/// Each pull has a directory in `pulls` that survives restarts, so that an interrupted pull can resume. Concurrent
/// pulls of one layer wait for the first.
package final class PartialPulls: Sendable {
    /// The tasks that wait for one pull, by ticket.
    private typealias Waiting = [UInt64: CheckedContinuation<Bool, Never>]

    private struct State {
        /// An entry for each layer that is being pulled.
        var pulls: [Digest: Waiting] = [:]
        var lastTicket: UInt64 = 0
    }

    private let root: String
    private let state = Mutex(State())

    /// Creates the registry for the store at `root`.
    init(root: String) { self.root = root }

    /// Returns the directory of a layer's pull, which need not exist yet.
    func path(of layer: Digest) -> String { root + "/pulls/" + layer.hex }

    // MARK: Locking

    /// Returns false if the caller has acquired the layer's lock, which it must release with `end`.
    ///
    /// Returns true after another pull of the layer has ended, or if the task was cancelled.
    func waitForRunningPull(_ layer: Digest) async -> Bool {
        let ticket = state.withLock { state in
            state.lastTicket += 1
            return state.lastTicket
        }
        return await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                let answer = state.withLock { state -> Bool? in
                    guard state.pulls[layer] != nil else {
                        state.pulls[layer] = [:]
                        return false
                    }
                    // A later cancellation finds the entry.
                    if Task.isCancelled { return true }
                    state.pulls[layer]?[ticket] = continuation
                    return nil
                }
                if let answer { continuation.resume(returning: answer) }
            }
        } onCancel: {
            let mine = state.withLock { $0.pulls[layer]?.removeValue(forKey: ticket) }
            mine?.resume(returning: true)
        }
    }

    /// Releases the layer's lock and wakes the waiting tasks.
    func end(_ layer: Digest) {
        let waiting = state.withLock { $0.pulls.removeValue(forKey: layer) }
        guard let waiting else { preconditionFailure("a pull of layer \(layer) ended without having started") }
        for continuation in waiting.values { continuation.resume(returning: true) }
    }

    // MARK: Data on disk

    /// Lists the partly pulled layers, their directories, and whether a pull is running.
    package func list() throws -> [(layer: Digest, path: String, isInUse: Bool)] {
        try listDirectory(root + "/pulls").compactMap { name in
            guard let layer = Digest(hex: name) else { return nil }
            return (layer, path(of: layer), state.withLock { $0.pulls[layer] != nil })
        }
    }

    /// Removes a partly pulled layer unless a pull is running; returns whether it was removed.
    package func remove(_ layer: Digest) -> Bool {
        // Rename under the lock, so that no pull starts on a half-deleted directory.
        let trash = state.withLock { state -> String? in
            guard state.pulls[layer] == nil else { return nil }
            state.lastTicket += 1
            let trash = root + "/trash/pull-\(state.lastTicket)"
            return rename(path(of: layer), trash) == 0 || errno == ENOENT ? trash : nil
        }
        return trash.map { FileTree.remove($0) == nil } ?? false
    }
}
