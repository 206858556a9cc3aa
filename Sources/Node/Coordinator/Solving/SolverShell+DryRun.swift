internal import CacheMap
internal import Cluster
internal import ClusterModel
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver
internal import Tasks

/// A dry run cannot provide a result or a container, because something would have to run or be loaded.
struct DryRunRefusal: Error, CustomStringConvertible {
    var description: String { "a dry run cannot run steps or containers; build without --dry-run" }
}

/// Dry runs.
///
/// A dry run has a shell and a solver of its own, so it neither joins nor delays the steps of real builds. It makes the
/// same lookups as a real build, but withholds the effects that run, load or record something. When no job is left, the
/// requests that still wait would need one of those.
extension SolverShell {
    struct DryRun {
        let build: BuildID
        /// The lookups, source identifications and content digests in progress.
        var jobCount = 0
        /// Whether the solver has asked for a step to run.
        var hasWithheldRun = false
        /// Whether a request was answered with `DryRunRefusal`.
        var hasRefused = false
        /// The names of the caches from which results would be loaded.
        var remoteCaches: [VertexID: String] = [:]
        var idleWaiters: [CheckedContinuation<Void, Never>] = []
    }

    /// The most concurrent lookups that only find out where a step is cached.
    private static let lookupsMax = 16

    /// Returns a new shell for one dry run.
    nonisolated func forDryRun(of build: BuildID) -> SolverShell {
        SolverShell(
            dispatcher: dispatcher, sources: sources, leases: leases, users: nil, policies: policies, dryRunOf: build)
    }

    /// Returns whether an effect must not be carried out, because this is a dry run.
    func withholds(_ effect: SolverEffect) -> Bool {
        guard dryRun != nil else { return false }
        switch effect {
        case .run:
            dryRun?.hasWithheldRun = true
            return true
        case .alias, .startTimeout: return true
        case .digestContent(_, _, let tree, _): return tree.holders.isEmpty
        case .identifySource, .lookUp, .compared, .load, .fellBack, .cancel, .joined, .left, .follows, .completed,
            .describe, .completedLazily, .vertexFailed, .fulfilled, .buildFailed:
            return false
        }
    }

    /// Replaces `load`: gives the solver a result without holders, if a remote cache could deliver it.
    func checkLoad(_ id: VertexID, _ key: CacheKey) async {
        guard let (scope, isSecret) = solver.access(of: id) else { return }
        var record: FoundRecord?
        for imports in owners(of: id).flatMap(\.imports) where record == nil {
            guard let found = await imports.checkLoad(id) else { continue }
            record = FoundRecord(canonicalKey: key, result: found.result, scope: scope)
            if isSecret { record?.result.lineage.markSecret() }
            dryRun?.remoteCaches[id] = found.backend
        }
        guard !Task.isCancelled else { return }
        handle(.lookedUp(id, key: key, record: record))
    }

    /// Refuses the waiting requests of a dry run that has no job left.
    func refuseRequestsIfIdle() {
        guard let state = dryRun, state.jobCount == 0 else { return }
        if waiting[state.build]?.isEmpty == false { failRequests(of: state.build, with: refusal()) }
        dryRun?.idleWaiters = []
        for waiter in state.idleWaiters { waiter.resume() }
    }

    /// Records that the dry run cannot serve a request, and returns the error for it.
    func refusal() -> DryRunRefusal {
        dryRun?.hasRefused = true
        return DryRunRefusal()
    }

    var hasRefused: Bool { dryRun?.hasRefused == true }

    /// Waits for the remaining jobs of a dry run, and reports its steps.
    func dryRunReport(isComplete: Bool) async throws -> DryRunReport {
        await waitUntilIdle()
        guard let state = dryRun, clients[state.build] != nil else { throw CancellationError() }
        let steps = await solver.predictions(for: state.build).concurrentMap(limit: Self.lookupsMax) {
            await self.step($0.id, $0.vertex, $0.prediction)
        }
        let isOpen = steps.contains { $0.status == .wouldRun || $0.status == .mayRun }
        return DryRunReport(
            wouldRun: state.hasWithheldRun || state.hasRefused || isOpen, complete: isComplete, steps: steps)
    }

    // Inlined into `dryRunReport`, this crashes Swift 6.2.3, which compiles for arm64.
    @inline(never)
    private func waitUntilIdle() async {
        await withCheckedContinuation { waiter in
            dryRun?.idleWaiters.append(waiter)
            refuseRequestsIfIdle()
        }
    }

    private func step(_ id: VertexID, _ vertex: Vertex, _ prediction: Solver.Prediction) async -> DryRunReport.Step {
        var step = DryRunReport.Step(digest: "\(vertex.digest)", name: vertex.name, status: .cached)
        switch prediction {
        case .available where vertex.isReadByCoordinator: step.status = .read
        case .available(let result):
            step.nodes = result.holders.map { dialer.name(of: $0) }
            if result.holders.isEmpty { step.remoteCache = dryRun?.remoteCaches[id] }
        case .notNeeded(let key):
            step.nodes = await holders(of: id, key).map { dialer.name(of: $0) }
            if step.nodes.isEmpty { step.status = .notNeeded }
        case .runs:
            step.status = .wouldRun
            guard let offer = offers[id] else { break }
            let cause = offer.isRunFaster ? "loading it would be slower" : "cannot deliver it"
            step.reasons = [
                .init(kind: "remote-cache", subject: offer.place, text: "\(offer.place) lists its result, but \(cause)")
            ]
        case .mayRun(let after):
            step.status = .mayRun
            let name = after.flatMap { solver.vertex($0)?.name }
            let text =
                name.map { "its cache key depends on \($0), which would run" }
                ?? "it depends on files that no node has yet"
            step.reasons = [.init(kind: "unknown-key", subject: name ?? "", text: text)]
        }
        return step
    }

    /// The holders of a result that the solver did not have to look up.
    private func holders(of id: VertexID, _ key: CacheKey?) async -> [Holder] {
        guard let key, let (scope, isSecret) = solver.access(of: id) else { return [] }
        let records = readable(in: scope, by: solver.builds(of: id), isSecret: isSecret)
        guard let record = await records.find(key, queriesAll: true), !hasExpired(record, for: id) else { return [] }
        return record.result.holders
    }
}
