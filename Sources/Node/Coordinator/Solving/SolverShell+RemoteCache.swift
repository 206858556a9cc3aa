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

/// Cache lookups and loads from remote caches.
extension SolverShell {
    /// The current state of a vertex and its dependencies.
    func lineage(of vertex: Digest, for build: BuildID) -> [Solver.View] {
        Solver.View.lineage(of: vertex, for: build, in: solver)
    }

    private func buildVertices(of id: VertexID) -> [Solver.View] { Solver.View.buildVertices(of: id, in: solver) }

    /// Accepts the unexpired records that derive from the same runs as the rest of the vertex's builds.
    private func filter(for id: VertexID) -> RecordIndex.Filter {
        { await self.admits($0, for: id) }
    }

    private func admits(_ record: FoundRecord, for id: VertexID) -> Bool {
        !hasExpired(record, for: id) && !hasLostWriters(record.lineage, for: id)
            && AssumedRuns(of: record, for: id, in: solver) != nil
    }

    private func admits(_ runs: Lineage, for id: VertexID) -> Bool {
        !hasLostWriters(runs, for: id) && AssumedRuns(of: runs, for: id, in: solver) != nil
    }

    func lookUp(_ id: VertexID, _ key: CacheKey) async {
        guard let (scope, isSecret) = solver.access(of: id) else { return }
        let records = readable(in: scope, by: solver.builds(of: id), isSecret: isSecret)
        let span = beginSpan("cache request: ", of: id)
        defer { span?.end() }
        // A peer may have just imported this result without its dependencies, which would run until its digest arrives.
        // And no claim leads to a result that an ancestor scope has just made, or that a dry run needs.
        let queriesAll =
            dryRun != nil || !scope.isRoot || hasFailedOver(id) || Solver.View.mightSkipSteps(id, in: solver)
        let lookahead = self.owners(of: id).first?.prefetched.lookahead { await self.solver.lookahead(after: id) }
        if let record = await records.find(
            key, queriesAll: queriesAll, preferring: solver.assumedRun(of: id), lookahead: lookahead,
            accepts: filter(for: id))
        {
            return handle(.lookedUp(id, key: key, record: record))
        }
        // A build without remote caches does not wait until those of another build are read.
        let owners = self.owners(of: id)
        let mayWait = owners.allSatisfy { !$0.imports.isEmpty }
        let readable = owners.flatMap { client in client.imports.map { (client.id, $0) } }
            .filter { mayWait || $0.1.isRead }
        var isSpeculative = false
        for (_, imports) in readable {
            let lineage = Solver.View.lineage(of: id, in: solver, beyond: imports.matchedVertices)
            isSpeculative = lineage.last?.isSpeculative == true
            let offer = await imports.offer(lineage, key: key) {
                await self.admits($0, for: id)
            } hasExpired: {
                await self.hasExpired($0, created: $1, for: id, key: key)
            }
            guard let offer else { continue }
            let withEstimates = await dispatcher.scheduler.withEstimates(
                offer, step: solver.vertex(id)?.profileName ?? "", in: owners.first?.identity.scope ?? .root)
            return handle(.remoteCacheHit(id, key: key, withEstimates))
        }
        // The build that found the lazy result has ended, and has taken its remote caches and credentials with it.
        if orphanedHit(id) != nil { return await load(id, key) }
        // Only a vertex that no cache has can be skipped; an offer stays available until it is needed.
        for (build, imports) in readable {
            if isSpeculative, let reads = await imports.reads(ofKnown: id) {
                return handle(.skipped(id, key: key, reads: reads))
            }
            let reads = await imports.spares(id, for: build, after: solver.requestCount) {
                await self.buildVertices(of: id)
            }
            if let reads { return handle(.skipped(id, key: key, reads: reads)) }
        }
        // A cancelled lookup's miss means nothing, and another build may need the vertex by now.
        guard !Task.isCancelled else { return }
        handle(.lookedUp(id, key: key, record: nil))
    }

    /// Loads a result from one of the builds' remote caches.
    func load(_ id: VertexID, _ key: CacheKey) async {
        guard let vertex = solver.vertex(id), let (scope, isSecret) = solver.access(of: id) else { return }
        let span = beginSpan("load cache: ", of: id)
        defer { span?.end() }
        let broadcaster = broadcaster(of: id)
        let progress: OperationContext.Progress = { broadcaster.status($0) }
        let backend = Promise<String>()
        let (records, accepts) = (readable(in: scope, by: solver.builds(of: id), isSecret: isSecret), filter(for: id))
        let record = try? await dispatcher.executor.importResult(
            key.scoped(scope), expected: offers[id]?.fetchSeconds ?? 0, progress,
            accepts: { await records.admits($0) ? await accepts($0) : false }
        ) {
            [self] in
            await load(id, vertex, key, backend, progress)
        }
        guard !Task.isCancelled else { return }
        handle(.lookedUp(id, key: key, record: record))
        // Not set if another build or node produced the result in the meantime.
        if case .success(let name) = backend.outcome { broadcaster.updateReport { $0.node = name } }
    }

    /// Loads from the first cache that has the result, and reports its name in `backend`.
    private func load(
        _ id: VertexID, _ vertex: Vertex, _ key: CacheKey, _ backend: Promise<String>,
        _ progress: @escaping OperationContext.Progress
    ) async -> Executor.Loaded? {
        guard let (scope, isSecret) = solver.access(of: id) else { return nil }
        for imports in owners(of: id).flatMap(\.imports) {
            let start = clock.elapsed
            let loaded = await imports.load(id, name: vertex.name, at: dialer.selfID, progress: progress)
            guard !Task.isCancelled else { return nil }
            guard let loaded else { continue }
            await dispatcher.scheduler.downloaded(
                bytes: loaded.bytes, seconds: (clock.elapsed - start) / .seconds(1))
            backend.fulfil(loaded.backend)
            var record = FoundRecord(canonicalKey: key, result: loaded.result, scope: scope)
            if isSecret { record.result.lineage.markSecret() }
            return await recorded(record, of: id, vertex)
        }
        guard let (result, name) = await loadOrphanedHit(id, progress) else { return nil }
        backend.fulfil(name)
        return await recorded(FoundRecord(canonicalKey: key, result: result, scope: scope), of: id, vertex)
    }

    /// Records a loaded result if it has all outputs of the operation.
    ///
    /// The keys of its dependencies are recorded too, so that a build without the remote cache finds it.
    private func recorded(_ record: FoundRecord, of id: VertexID, _ vertex: Vertex) async -> Executor.Loaded {
        guard vertex.isComplete(record.result) else { return (record, isRecorded: false) }
        do {
            try await records.add(
                keyOnly: Solver.View.lineage(of: id, in: solver).dropLast().compactMap { view in
                    guard let key = view.key, view.result == nil, !view.inputs.isEmpty else { return nil }
                    // A definition key stands for the files of particular runs; any other key is valid by itself.
                    let lineage = view.isKeyedByDefinition ? record.result.lineage : Lineage()
                    return (FoundRecord(keyOnly: key, lineage: lineage, scope: record.scope), view.vertex.name)
                })
            try await records.add(record, key: record.scopedKey, aliases: [], cost: 0, name: vertex.name)
            return (record, isRecorded: true)
        } catch {
            logger.warning("cannot record a result", metadata: ["error": "\(error)"])
            return (record, isRecorded: false)
        }
    }
}

extension BuildProgress {
    /// Warns that a step failed which was run because that seemed faster than loading its cached result.
    func warn(_ failure: VertexFailure, instead name: String) {
        warn(
            "loading the cached result of \(name)",
            "\(name) failed; using its result from the remote cache instead: \(failure)")
    }
}

extension RemoteCacheHit {
    /// The report's name for the option of running the step instead of loading it.
    private static let anyNode = "any-node"

    /// Loading and running, each with its estimated seconds.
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
