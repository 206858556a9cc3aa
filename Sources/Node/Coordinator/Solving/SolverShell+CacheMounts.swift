internal import CacheMap
internal import Cluster
internal import ClusterModel
internal import Interfaces
internal import LLB
internal import Solver
internal import Tasks

/// Steps that depend on each other through cache mounts (docs/dev/decisions/002-cache-mounts.md).
///
/// A writer whose writes are missing is replaced like an expired run: the builds skip its results, it runs with the next
/// generation, and its new result invalidates the old one, also in the bucket. Other running builds keep theirs.
extension SolverShell {
    /// Waits for the writers that could not share a directory with a step, although a later step needs them together.
    func waitForExclusiveWriters(of id: VertexID) async throws {
        guard !mountSteps.isEmpty else { return }
        let others = solver.exclusiveWriters(of: id, isCluster: !dialer.livePeerIDs.isEmpty)
        let progress: OperationContext.Progress = { [broadcaster = broadcaster(of: id)] in broadcaster.status($0) }
        while let other = others.first(where: { mountSteps[$0] != nil }), let end = mountSteps[other] {
            let notice = "waiting for \(solver.vertex(other)?.name ?? ""), whose cache mount a later step needs too"
            try await WaitNotice.during(notice, progress, clock: clock) { @Sendable _ in try await end.value }
        }
    }

    /// Makes the builds of a vertex replace the runs whose writes it has missed.
    func replaceWriters(_ runs: [Lineage.Run], of id: VertexID) {
        for build in solver.builds(of: id) {
            for run in runs { clients[build]?.lostWriters[run.key] = run }
        }
        let steps = runs.count == 1 ? "an earlier step: running it" : "\(runs.count) earlier steps: running them"
        broadcaster(of: id).status(.done("the cache mounts lack the files of \(steps) again first"))
    }

    /// Makes the builds of a vertex fill these cache mounts again, without the outputs of other builds.
    func empty(_ mounts: [UInt64], for id: VertexID) {
        for build in solver.builds(of: id) { clients[build]?.emptiedMounts.formUnion(mounts) }
    }

    /// Whether a result derives from a run that one of the vertex's builds replaces.
    func hasLostWriters(_ lineage: Lineage, for id: VertexID) -> Bool {
        solver.builds(of: id).contains { build in
            clients[build]?.lostWriters.values.contains { lost in
                lineage[lost.key].map { $0.id == lost.id || $0.generation < lost.nextGeneration } ?? false
            } ?? false
        }
    }
}
