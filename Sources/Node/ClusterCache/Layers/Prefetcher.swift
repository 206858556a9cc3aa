package import Cluster
package import ClusterModel
package import Interfaces
internal import Logging
package import OCI
internal import Snapshots
internal import Solver
internal import Synchronization

/// Brings what later steps of a segment read while an earlier one runs: one tree at a time, behind all pulls that a step
/// waits for.
///
/// A pull that a step waits for takes over: what has come stays, and it goes on from there. The rest of the tree follows
/// once the step has what it waited for.
package final class Prefetcher: Sendable {
    /// Trees that may wait; more would be for steps that are far away.
    private static let waitingMax = 64
    /// Trees of which it is remembered what came; more are of steps that never ran here.
    private static let prefetchedMax = 256

    private struct State {
        var waiting: [SnapshotSelection] = []
        var isRunning = false
        /// What is on its way, and the word to stop.
        var current: (selection: SnapshotSelection, stop: AsyncStream<Void>.Continuation)?
        var preempt: [CheckedContinuation<Void, Never>] = []
        /// What has come of trees that no step has read yet, oldest first.
        var prefetched: [(tree: Digest, moved: TransferredBytes)] = []

        /// Takes out what has one of these layers to bring.
        mutating func removeWaiting(_ layers: Set<Digest>) -> [SnapshotSelection] {
            let removed = waiting.filter { $0.hasAny(of: layers) }
            waiting.removeAll { $0.hasAny(of: layers) }
            return removed
        }
    }

    private let fetcher: LayerFetcher
    private let jobs: TaskRegistry
    private let state = Mutex(State())

    package init(_ fetcher: LayerFetcher, jobs: TaskRegistry) {
        var background = fetcher
        background.priority = .prefetch
        self.fetcher = background
        self.jobs = jobs
    }

    /// Begins with those trees of which something is missing here.
    package func add(_ selections: [SnapshotSelection]) {
        let missing = selections.filter { selection in
            selection.tree.chain.layers.contains { !fetcher.snapshots.contains($0.id) }
        }
        guard !missing.isEmpty else { return }
        let isFirst = state.withLock { state in
            state.waiting += missing.prefix(max(0, Self.waitingMax - state.waiting.count))
            defer { state.isRunning = true }
            return !state.isRunning
        }
        if isFirst { jobs.start { await self.work() } }
    }

    /// Stops bringing trees with any of these layers; returns them when their streams are closed.
    ///
    /// Whoever waits for the layers adds the trees again when they are here: a tree may share only its base with what the
    /// step grows from.
    package func preempt(to layers: [Digest]) async -> [SnapshotSelection] {
        let missing = Set(layers.filter { !fetcher.snapshots.contains($0) })
        guard !missing.isEmpty else { return [] }
        let (removed, current) = state.withLock { ($0.removeWaiting(missing), $0.current?.selection) }
        guard let current, current.hasAny(of: missing) else { return removed }
        await withCheckedContinuation { continuation in
            let stop = state.withLock { state -> AsyncStream<Void>.Continuation? in
                guard let current = state.current, current.selection.hasAny(of: missing) else { return nil }
                state.preempt.append(continuation)
                return current.stop
            }
            if let stop { stop.finish() } else { continuation.resume() }
        }
        return [current] + removed
    }

    /// What has come of a tree, once: it counts with the step that reads the tree first.
    package func takeStats(_ tree: LayerChain) -> TransferredBytes {
        state.withLock { state in
            let mine = state.prefetched.filter { $0.tree == tree.id }
            state.prefetched.removeAll { $0.tree == tree.id }
            return mine.reduce(TransferredBytes()) { $0 + $1.moved }
        }
    }

    private func record(_ moved: TransferredBytes, of tree: LayerChain) {
        var stats = moved
        stats.prefetched = moved.pulled
        // The step itself counts what it does without.
        stats.leftOut = 0
        guard stats != TransferredBytes() else { return }
        state.withLock { state in
            state.prefetched.append((tree.id, stats))
            if state.prefetched.count > Self.prefetchedMax { state.prefetched.removeFirst() }
        }
    }

    private func work() async {
        while !Task.isCancelled, let (selection, stop) = next() {
            await withTaskGroup(of: Void.self) { group in
                group.addTask { await self.fetch(selection) }
                group.addTask { for await _ in stop {} }
                await group.next()
                group.cancelAll()
            }
            let waiting = state.withLock { state in
                state.current = nil
                defer { state.preempt = [] }
                return state.preempt
            }
            for continuation in waiting { continuation.resume() }
        }
    }

    private func next() -> (SnapshotSelection, AsyncStream<Void>)? {
        state.withLock { state in
            guard !state.waiting.isEmpty else {
                state.isRunning = false
                return nil
            }
            let selection = state.waiting.removeFirst()
            let (stream, continuation) = AsyncStream.makeStream(of: Void.self)
            state.current = (selection, continuation)
            return (selection, stream)
        }
    }

    private func fetch(_ selection: SnapshotSelection) async {
        let (held, tally) = (LayerPins(fetcher.snapshots), TransferStats())
        defer {
            held.release()
            record(tally.value, of: selection.tree.chain)
        }
        do {
            _ = try await TransferStats.$current.withValue(tally) { try await fetcher.hold(selection, in: held) }
        } catch {
            // The step pulls it itself, or says why not.
            fetcher.logger.debug("cannot prefetch a snapshot", metadata: ["error": "\(error)"])
        }
    }
}
