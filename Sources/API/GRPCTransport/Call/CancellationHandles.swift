internal import GRPCCore
internal import Synchronization

/// The handles of a server's calls under way, to tell them that it shuts down.
final class CancellationHandles: Sendable {
    private struct State {
        var handles: [UInt64: ServerContext.RPCCancellationHandle] = [:]
        var lastID: UInt64 = 0
        var isCancelled = false
    }

    private let state = Mutex(State())

    func add(_ handle: ServerContext.RPCCancellationHandle) -> UInt64 {
        let (id, isCancelled) = state.withLock { state in
            state.lastID += 1
            state.handles[state.lastID] = handle
            return (state.lastID, state.isCancelled)
        }
        if isCancelled { handle.cancel() }
        return id
    }

    func remove(_ id: UInt64) { state.withLock { _ = $0.handles.removeValue(forKey: id) } }

    func cancelAll() {
        let handles = state.withLock { state in
            state.isCancelled = true
            return Array(state.handles.values)
        }
        for handle in handles { handle.cancel() }
    }
}
