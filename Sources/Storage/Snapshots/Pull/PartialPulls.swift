internal import Files
internal import Glibc
package import OCI
internal import Synchronization

/// Layers that come from peers: what has come of each, and whose turn it is to pull it.
///
/// Each has a directory below `pulls`, which outlives the process, so that a pull goes on where another was cut off. Of
/// several pulls of one layer at once, one works and the others wait for it.
package final class PartialPulls: Sendable {
    /// Those that wait for one pull, by ticket; resumed with whether it has ended.
    private typealias Waiting = [UInt64: CheckedContinuation<Bool, Never>]

    private struct State {
        /// An entry for each layer that is being pulled.
        var pulls: [Digest: Waiting] = [:]
        var lastTicket: UInt64 = 0
    }

    private let root: String
    private let state = Mutex(State())

    /// `root` is the store's.
    init(root: String) { self.root = root }

    /// Where the layer's bytes are collected; there is no directory before the first.
    func path(of layer: Digest) -> String { root + "/pulls/" + layer.hex }

    // MARK: Turns

    /// False when nobody else pulls the layer, and this caller is now the one who does, until `end`; true when another's
    /// pull ended, or the task was cancelled.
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
                    // A cancellation from here on finds the entry.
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

    /// Ends the caller's turn and wakes those that wait for it.
    func end(_ layer: Digest) {
        let waiting = state.withLock { $0.pulls.removeValue(forKey: layer) }
        guard let waiting else { preconditionFailure("a pull of layer \(layer) ended without having started") }
        for continuation in waiting.values { continuation.resume(returning: true) }
    }

    // MARK: What is on the disk

    /// Layers that have come in part, their directories, and whether they are on their way.
    package func list() throws -> [(layer: Digest, path: String, isInUse: Bool)] {
        let directory = root + "/pulls"
        return try FileDescriptor.directory(directory).names(directory).compactMap { name in
            guard let layer = Digest(hex: String(decoding: name, as: UTF8.self)) else { return nil }
            return (layer, path(of: layer), state.withLock { $0.pulls[layer] != nil })
        }
    }

    /// Drops what has come of a layer unless a pull goes on with it; returns whether it is gone.
    package func remove(_ layer: Digest) -> Bool {
        // Taken out of the way under the lock, so that no pull begins with half of it.
        let trash = state.withLock { state -> String? in
            guard state.pulls[layer] == nil else { return nil }
            state.lastTicket += 1
            let trash = root + "/trash/pull-\(state.lastTicket)"
            return rename(path(of: layer), trash) == 0 || errno == ENOENT ? trash : nil
        }
        return trash.map { FileTree.remove($0) == nil } ?? false
    }
}
