internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Scheduler
internal import Solver
internal import Tasks
internal import Telemetry

/// Caches outside the cluster, as the solver wants them looked at and read.
extension SolverShell {
    /// A vertex of a build and all that it is made of, as they stand.
    func lineage(of vertex: Digest, for build: BuildID) -> [Solver.View] {
        Solver.View.lineage(of: vertex, for: build, in: solver)
    }

    private func buildVertices(of id: VertexID) -> [Solver.View] { Solver.View.buildVertices(of: id, in: solver) }

    /// The record of a key, wherever it is, even if its holder's digest has not arrived yet.
    func record(of key: CacheKey) async -> FoundRecord? { await records.find(key, queriesAll: true, accepts: nil) }

    /// Accepts the valid records that derive from the same runs as the rest of the vertex's builds.
    private func filter(for id: VertexID) -> RecordIndex.Filter {
        { await self.admits($0, for: id) }
    }

    private func admits(_ record: FoundRecord, for id: VertexID) -> Bool {
        records.isValid(record) && AssumedRuns(of: record, for: id, in: solver) != nil
    }

    private func admits(_ runs: Lineage, for id: VertexID) -> Bool { AssumedRuns(of: runs, for: id, in: solver) != nil }

    func lookUp(_ id: VertexID, _ key: CacheKey) async {
        let span = beginSpan("cache request: ", of: id)
        defer { span?.end() }
        // A peer may have just imported this result without those above it. Until its digest arrives, they would run.
        let queriesAll = hasFailedOver(id) || Solver.View.mightSkipSteps(id, in: solver)
        if let record = await records.find(key, queriesAll: queriesAll, accepts: filter(for: id)) {
            return handle(.lookedUp(id, key: key, record: record))
        }
        // A build that names no cache does not wait until those of another build are read.
        let owners = owners(of: id)
        let mayWait = owners.allSatisfy { !$0.1.imports.isEmpty }
        let readable = owners.flatMap { build, client in client.imports.map { (build, $0) } }
            .filter { mayWait || $0.1.isRead }
        var isSpeculative = false
        for (_, imports) in readable {
            let lineage = Solver.View.lineage(of: id, in: solver, beyond: imports.matchedVertices)
            isSpeculative = lineage.last?.isSpeculative == true
            let offer = await imports.offer(lineage, key: key) {
                await self.admits($0, for: id)
            }
            guard let offer else { continue }
            let withEstimates = await dispatcher.scheduler.withEstimates(offer, step: solver.vertex(id)?.name ?? "")
            return handle(.remoteCacheHit(id, key: key, withEstimates))
        }
        // Only what nobody has can be spared: an offer is still there when somebody wants it later.
        for (build, imports) in readable {
            if isSpeculative, let reads = await imports.reads(ofKnown: id) {
                return handle(.skipped(id, key: key, reads: reads))
            }
            let reads = await imports.spares(id, for: build, after: solver.requestCount) {
                await self.buildVertices(of: id)
            }
            if let reads { return handle(.skipped(id, key: key, reads: reads)) }
        }
        // Another build may want the vertex by now: what a cancelled look-up has not found says nothing.
        guard !Task.isCancelled else { return }
        handle(.lookedUp(id, key: key, record: nil))
    }

    /// Brings the result here that one of the builds' caches has.
    func load(_ id: VertexID, _ key: CacheKey) async {
        guard let vertex = solver.vertex(id) else { return }
        let span = beginSpan("load cache: ", of: id)
        defer { span?.end() }
        let feed = feed(of: id)
        let progress: OperationContext.Progress = { feed.status($0) }
        let backend = Promise<String>()
        let record = try? await dispatcher.executor.importResult(
            key, expected: offers[id]?.fetchSeconds ?? 0, progress, accepts: filter(for: id)
        ) {
            [self] in
            await load(id, vertex, key, backend, progress)
        }
        guard !Task.isCancelled else { return }
        handle(.lookedUp(id, key: key, record: record))
        // Unless somebody else had made or loaded it meanwhile.
        if case .success(let name) = backend.outcome { feed.updateReport { $0.node = name } }
    }

    /// Loads from the first cache that gives the result, and says which one that was.
    private func load(
        _ id: VertexID, _ vertex: Vertex, _ key: CacheKey, _ backend: Promise<String>,
        _ progress: @escaping OperationContext.Progress
    ) async -> Executor.Loaded? {
        for imports in owners(of: id).flatMap(\.1.imports) {
            let start = clock.elapsed
            let loaded = await imports.load(id, name: vertex.name, at: dialer.selfID, progress: progress)
            guard !Task.isCancelled else { return nil }
            guard let loaded else { continue }
            await dispatcher.scheduler.downloaded(
                bytes: loaded.bytes, seconds: (clock.elapsed - start) / .seconds(1))
            backend.fulfil(loaded.backend)
            return await recorded(FoundRecord(canonicalKey: key, result: loaded.result), of: id, vertex)
        }
        return nil
    }

    /// Records a loaded result, if it has all that the operation makes.
    ///
    /// The keys that its own key derives from are recorded with it, so that a build without the remote cache finds it too.
    private func recorded(_ record: FoundRecord, of id: VertexID, _ vertex: Vertex) async -> Executor.Loaded {
        guard vertex.isComplete(record.result) else { return Executor.Loaded(record, isRecorded: false) }
        do {
            try await records.add(
                keyOnly: Solver.View.lineage(of: id, in: solver).dropLast().compactMap { view in
                    guard let key = view.key, view.result == nil, !view.inputs.isEmpty else { return nil }
                    // A definition key stands for the files of particular runs; any other key is valid by itself.
                    let lineage = view.isKeyedByDefinition ? record.result.lineage : Lineage()
                    return (FoundRecord(keyOnly: key, lineage: lineage), view.vertex.name)
                })
            try await records.add(record, key: record.canonicalKey, aliases: [], cost: 0, name: vertex.name)
            return Executor.Loaded(record, isRecorded: true)
        } catch {
            logger.warning("cannot record a result", metadata: ["error": "\(error)"])
            return Executor.Loaded(record, isRecorded: false)
        }
    }
}

extension BuildProgress {
    /// Says that a step failed which was to be sooner than the result that a cache has.
    func warn(_ failure: VertexFailure, instead name: String) {
        warn(
            "loading the cached result of \(name)",
            "\(name) failed; using its result from the remote cache instead: \(failure)")
    }
}

extension RemoteCacheHit {
    /// What the report of a vertex calls the estimate of its run, when that was weighed against a cache.
    private static let anyNode = "any-node"

    /// Both ways to the result, with their seconds.
    var candidates: [BuildReport.Candidate] {
        let fetch = BuildReport.Candidate(
            node: place, queueDelaySeconds: 0, bytesToPull: max(0, bytes), scoreSeconds: fetchSeconds)
        guard let runSeconds else { return [fetch] }
        return [
            fetch,
            BuildReport.Candidate(
                node: Self.anyNode, queueDelaySeconds: 0, bytesToPull: 0, scoreSeconds: runSeconds),
        ]
    }
}
