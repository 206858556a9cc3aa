package import Cluster
package import ClusterModel
package import Interfaces
internal import Logging
package import OCI
internal import Snapshots
package import Solver
internal import Synchronization
package import Tasks

/// Fetches the inputs of a segment's later steps while an earlier one runs: one snapshot at a time, at low priority.
///
/// A pull that a step is waiting for preempts the prefetch and resumes from the data received so far. The rest of the
/// snapshot follows once the step has its inputs.
package final class Prefetcher: Sendable {
    /// The maximum number of queued snapshots; further ones would be for steps far in the future.
    private static let waitingMax = 64
    /// The maximum number of snapshots with stored statistics; older ones belong to steps that never ran here.
    private static let prefetchedMax = 256

    /// A queued or running prefetch.
    private struct Fetch {
        let selection: SnapshotSelection
        let account: (any DiskAccount)?
        /// Fulfilled to stop it.
        let stop = Promise<Void>()
        /// Fulfilled when its streams are closed.
        let end = Promise<Void>()
    }

    private struct State {
        var waiting: [Fetch] = []
        var isRunning = false
        var current: Fetch?
        /// The transfer statistics of snapshots that no step has read yet, oldest first.
        var prefetched: [(tree: Digest, moved: TransferredBytes)] = []

        /// Removes and returns the queued snapshots that contain one of these layers.
        mutating func removeWaiting(_ layers: Set<Digest>) -> [SnapshotSelection] {
            let removed = waiting.map(\.selection).filter { $0.hasAny(of: layers) }
            waiting.removeAll { $0.selection.hasAny(of: layers) }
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

    /// Queues those snapshots that have missing layers.
    package func add(_ selections: [SnapshotSelection], chargedTo account: (any DiskAccount)?) {
        let missing = selections.filter { selection in
            selection.tree.chain.layers.contains { !fetcher.snapshots.contains($0.id) }
        }
        guard !missing.isEmpty else { return }
        let isFirst = state.withLock { state in
            state.waiting += missing.prefix(max(0, Self.waitingMax - state.waiting.count)).map {
                Fetch(selection: $0, account: account)
            }
            return !exchange(&state.isRunning, with: true)
        }
        if isFirst { jobs.start { await self.work() } }
    }

    /// Fetches snapshots at once and at the priority of a step's pull, for a step that may move here.
    package func fetchNow(_ selections: [SnapshotSelection]) async throws {
        var foreground = fetcher
        foreground.priority = .pull
        let held = LayerPins(fetcher.snapshots)
        var preempted: [SnapshotSelection] = []
        defer {
            held.release()
            add(preempted, chargedTo: .current)
        }
        for selection in selections {
            preempted += await preempt(to: selection.tree.chain.layers.map(\.id))
            let (_, moved) = try await TransferStats.counting { try await foreground.hold(selection, in: held) }
            record(moved, of: selection.tree.chain)
        }
    }

    /// Stops prefetching the snapshots that contain any of these layers, and returns them once their streams are
    /// closed.
    ///
    /// The caller adds them again after fetching the layers, because a snapshot may share only its base with the step's
    /// input.
    package func preempt(to layers: [Digest]) async -> [SnapshotSelection] {
        let missing = Set(layers.filter { !fetcher.snapshots.contains($0) })
        guard !missing.isEmpty else { return [] }
        let (removed, current) = state.withLock { ($0.removeWaiting(missing), $0.current) }
        guard let current, current.selection.hasAny(of: missing) else { return removed }
        current.stop.fulfil(())
        _ = try? await current.end.value
        return [current.selection] + removed
    }

    /// Returns a snapshot's prefetch statistics once, so that they count toward the first step that reads it.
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
        // The step counts the skipped bytes itself.
        stats.leftOut = 0
        guard stats != TransferredBytes() else { return }
        state.withLock { state in
            state.prefetched.append((tree.id, stats))
            if state.prefetched.count > Self.prefetchedMax { state.prefetched.removeFirst() }
        }
    }

    private func work() async {
        while !Task.isCancelled, let current = next() {
            // Other scopes' prefetches are queued behind it, so it does not wait for a scan.
            await DiskWrite.$account.withValue(current.account) {
                try? await firstToEnd({ await self.fetch(current.selection) }, or: { try await current.stop.value })
            }
            state.withLock { $0.current = nil }
            current.end.fulfil(())
        }
    }

    private func next() -> Fetch? {
        state.withLock { state in
            state.isRunning = !state.waiting.isEmpty
            if state.isRunning { state.current = state.waiting.removeFirst() }
            return state.current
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
            // The step will pull it itself, and report any error.
            fetcher.logger.debug("cannot prefetch a snapshot", metadata: ["error": "\(error)"])
        }
    }
}
