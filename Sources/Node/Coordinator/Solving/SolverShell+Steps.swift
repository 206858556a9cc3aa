internal import CacheMap
internal import CacheMounts
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import GitSource
internal import Gossip
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Provenance
internal import Scheduler
internal import Solver
internal import Tasks

extension SolverShell {
    /// Dispatches a vertex for all builds that share it, and passes the outcome to the solver.
    func run(_ assignment: Assignment) async {
        let id = assignment.vertex
        guard solver.vertex(id)?.operation.cacheMounts.isEmpty == false else { return await dispatch(assignment) }
        guard (try? await waitForExclusiveWriters(of: id)) != nil, !Task.isCancelled else { return }
        let end = Promise<Void>()
        mountSteps[id] = end
        defer {
            // A cancelled run may end after the next one has begun.
            if mountSteps[id] === end { mountSteps[id] = nil }
            end.fulfil(())
        }
        let writers = solver.mountWriters(of: id)
        guard !writers.unnamed.isEmpty else { return await dispatch(assignment, after: writers) }
        replaceWriters(writers.unnamed, of: id)
        handle(.mountWritesMissing(id, writers.unnamed))
    }

    private func dispatch(_ assignment: Assignment, after writers: MountWriters = MountWriters()) async {
        let id = assignment.vertex
        guard let vertex = solver.vertex(id), let client = owners(of: id).first else { return }
        let resolver = sources.serving(client.identity)
        var pinned = vertex
        if let identifier = pinnedIdentifiers[id]?[assignment.key] { pinned.operation.source.identifier = identifier }
        let revision = await resolver.revision(of: vertex, key: assignment.key, session: client.session)
        // No build waits longer because it shares a step: the highest priority and the widest limit apply.
        let sharers = owners(of: id)
        var build = client.identity
        build.priority = sharers.map(\.identity.priority).max() ?? .normal
        build.expiry = solver.expiry(of: id)
        let widest = sharers.max { $0.limits.stepsMax ?? .max < $1.limits.stepsMax ?? .max } ?? client
        var operation = pinned.operation
        if revision?.needsAnonymousCheckout == true {
            // A secret may have appeared since the key was derived, or a build that has one may have joined.
            for name in ["git.authheadersecret", "git.authtokensecret"] { operation.source.attrs[name] = nil }
        }
        var step = StepRequest(
            requester: .vertex(id), build: build, coordinator: dialer.selfID, operation: operation,
            resources: vertex.metadata.hasLinuxResources ? vertex.metadata.linuxResources : nil, name: pinned.name,
            key: assignment.key, aliases: assignment.aliases, inputs: assignment.inputs, session: session(of: id),
            ignoresCache: assignment.ignoresCache, isDebuggable: sharers.contains { $0.debugSnapshots.isOpen })
        step.lineage = assignment.lineage
        step.reads = assignment.reads
        if let export = sharers.lazy.compactMap(\.export).first, solver.isPartOfResult(id) { step.export = export }
        // No more than a peer gets.
        step.revision = revision.map { GitRevision(ref: $0.ref, object: $0.object, credentials: $0.credentials) }
        await addAccess(of: id, to: &step)
        var work = Dispatcher.Work(
            assignment: assignment, vertex: pinned, step: step,
            parallelism: (widest.identity.id, widest.limits.stepsMax), broadcaster: broadcaster(of: id),
            segment: assignment.rest.compactMap { solver.vertex($0)?.profileName },
            prefetch: { await self.secondaryReads(of: assignment.rest.dropFirst()) })
        if assignment.node == nil {
            let segment = [vertex] + assignment.rest.compactMap { solver.vertex($0) }
            let ids = Set(segment.flatMap(\.operation.cacheMounts).map(\.id)).sorted()
            work.mountHolders = await mounts?.preferredNodes(ofMounts: ids, for: build) ?? []
        }
        work.mountWriters = writers.required
        work.step.mountRequirements = writers.requirements
        work.step.mountRequirements.isRepeat = sharers.contains { $0.traits.hasFailedOver || !$0.lostWriters.isEmpty }
        work.step.mountRequirements.emptied = Set(sharers.flatMap(\.emptiedMounts)).sorted()
        work.emptied = { await self.empty($0, for: id) }
        work.starts = starts[id] ?? StepStarts()
        starts[id] = work.starts
        work.buildLabels = sharers.map(\.limits.labels)
        work.scopeLimits = client.limits.scope
        work.crashes = sharers.map(\.crashes)
        if let failure = work.crashes.lazy.compactMap({ $0.failure(of: assignment.key) }).first {
            guard !Task.isCancelled else { return }
            return handle(.failed(id, failure))
        }
        work.step.estimate = solver.estimate(of: id)
        work.step.resetMounts = client.resetMounts.intersection(vertex.operation.cacheMounts.map(\.id))
        work.timed = { await self.handle(.timed(id, seconds: $0)) }
        work.alternatives = offers[id]?.candidates ?? []
        if case .exec(let exec) = vertex.operation.op {
            work.antiAffinity = client.antiAffinity.nodes(of: exec.meta.args)
        }
        // A build that ignores the cache only because it is not current replaces nothing.
        let refreshes = vertex.metadata.ignoreCache && sharers.contains { $0.uncachedSteps.contains(id.digest) }
        work.step.refreshes = refreshes
        work.step.invalidationsChecksum = records.invalidations.checksum(forStepThatRefreshes: refreshes)
        let known = records.invalidations.table.newest(of: assignment.key, in: build.scope)
        // Only a revocation can be newer than the build and still apply to its own results.
        let generationMin = refreshes && known?.reason != .revoked ? 0 : known?.generation ?? 0
        let replacement = refreshes ? client.generation : generation(replacing: assignment.key, of: id)
        work.step.generation = max(generationMin, replacement ?? 0)
        work.placed = { await self.placed(id, on: $0) }
        var outcome: SolverEvent =
            if let record = await prepareForFailover(&work, client) {
                .finished(id, record.result, .merged(with: record.result.holders.first ?? .node(dialer.selfID)))
            } else {
                await dispatcher.run(work)
            }
        if replacement != nil, case .finished(_, let result, _) = outcome,
            var refresh = result.refresh(of: assignment.key, in: build.scope)
        {
            if refreshes {
                refresh.isClusterLocal = await !mustLast(refresh, of: assignment.key, result.lineage, for: client)
            }
            await refreshed(id, refresh)
        }
        guard !Task.isCancelled else { return }
        switch outcome {
        case .failed(_, var failure):
            failure.inputs = assignment.inputs
            outcome = .failed(id, failure)
        case .mountWritesMissing(_, let runs): replaceWriters(runs, of: id)
        case .lost(_, let node):
            logger.warning(
                "a step lost its node; rescheduling it",
                metadata: ["step": "\(vertex.name)", "node": "\(dialer.name(of: node))"])
        case .refused(_, let refusal):
            logger.warning(
                "a node could not run a step; rescheduling it",
                metadata: ["step": "\(vertex.name)", "node": "\(refusal.name)", "error": "\(refusal.failure)"])
        default: break
        }
        switch outcome {
        case .refused, .unplaceable: refused.insert(id)
        default: refused.remove(id)
        }
        handle(outcome)
        // A revocation may have arrived before the result.
        if case .finished = outcome,
            let entry = records.invalidations.table.newest(of: assignment.key, in: build.scope),
            entry.reason == .revoked
        {
            invalidated([entry])
        }
    }
}

/// Failover of builds between coordinators.
extension SolverShell {
    /// Whether a build that shares the vertex had another coordinator, which may have known of more results.
    func hasFailedOver(_ id: VertexID) -> Bool { owners(of: id).contains { $0.traits.hasFailedOver } }

    /// Lets the work outlive this coordinator.
    ///
    /// Returns the result of a `--no-cache` step that ran for an earlier coordinator.
    func prepareForFailover(_ work: inout Dispatcher.Work, _ client: Client) async -> FoundRecord? {
        work.step.link = RequesterConnection(within: client.link)
        // A cancelled job must not replace the connection of its successor.
        if !Task.isCancelled { links[work.assignment.vertex] = work.step.link }
        guard case .exec = work.vertex.operation.op else { return nil }
        work.checkpoints = client.checkpoints
        let build = client.traits.group.map { BuildID("group " + $0) } ?? work.step.build.id
        guard client.traits.keepsReference, client.traits.hasFailedOver || !dialer.livePeers.isEmpty,
            let key = CacheKeyDerivation.key(of: work.assignment.vertex, inBuild: build, solver)
        else { return nil }
        work.step.keyInBuild = key
        guard client.traits.hasFailedOver else { return nil }
        return await records.find(key, in: [work.step.build.scope], queriesAll: true, lookahead: nil) {
            [inputs = work.assignment.lineage] in
            $0.result.lineage.agrees(with: inputs)
        }
    }
}
