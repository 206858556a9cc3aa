internal import Authorization
internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
package import Interfaces
internal import LLB
internal import OCI
internal import Solver
internal import Synchronization
internal import Tasks
package import Transfer
package import Worker

/// Gives steps their directories.
extension ClusterMounts: CacheMountProvider {
    private struct Grant: Sendable {
        let use: CacheMountUse
        let request: BranchRequest
        let branch: BranchID
        /// Nil until the step has begun, and for a mount that it only reads.
        var write: MountWrite?
    }

    package func acquire(
        _ uses: [CacheMountUse], sources: StepSources, context: OperationContext
    ) async throws -> CacheMountLease {
        let step = change(isQuiet: true) { state in
            state.stepCount += 1
            return state.stepCount
        }
        let project = context.build?.project ?? 0
        let user = MountUser(
            build: Digest.of((context.build?.id.rawValue ?? "step \(dialer.selfID) \(step)").utf8).firstWord,
            project: project,
            step: Digest.of("\(project) \(sources.command) \(Platform.host.architecture)".utf8).firstWord)
        var (lease, grants, unlocks) = (CacheMountLease(), [Grant](), [@Sendable () -> Void]())
        do {
            for use in uses where settings.isSingleBranch(use.id) { unlocks.append(try await lock(use, context)) }
            var finder = BranchFinder(mounts: self, uses: uses, sources: sources, context: context)
            for use in uses {
                let (request, branch, line) = try await finder.directory(for: use, step: step, user: user)
                grants.append(Grant(use: use, request: request, branch: branch))
                lease.branches.append(line)
            }
            try Task.checkCancellation()
        } catch {
            handle(.released(step: step))
            for unlock in unlocks { unlock() }
            throw error
        }
        lease.paths = grants.map { storage.path(of: $0.branch) }
        grants = await begin(grants, step: step, context)
        lease.writes = grants.compactMap(\.write)
        await record(sources, in: grants, hasEnded: false)
        let announced = grants.filter(\.use.writes).map { announce($0.request.mount, project: project) }
        lease.discard = { [self, grants] path in
            for grant in grants where storage.path(of: grant.branch) == path {
                handle(.discarded(grant.branch))
                context.warn(
                    grant.use.id, "has exceeded the step's disk limit, and starts again from its last snapshot or empty"
                )
            }
        }
        lease.abort = { [self] error in handle(.aborted(step: step, isInterrupted: isInterruption(error, context))) }
        lease.release = { [self, grants, unlocks] in
            for grant in grants { storage.stepEnded(in: grant.branch, text: grant.use.text) }
            await record(sources, in: grants, hasEnded: true)
            change { [now = clock.elapsed, time = unixMilliseconds] in
                $0.propagateProducers(of: context, at: time)
                $0.secretUses[step] = nil
                $0.table.handle(.released(step: step), at: now)
            }
            // The next build must find these writes, on any node.
            for published in announced where published.outcome == nil {
                _ = try? await withTimeout(Self.quorumTimeout, clock: clock) { try await published.value }
            }
            for grant in grants where grant.request.isSingleBranch && grant.use.writes {
                await replicate(singleBranch: grant, context)
            }
            for unlock in unlocks { unlock() }
        }
        return lease
    }

    /// Whether this node has ended a step for a reason that lies outside the step and its client.
    private func isInterruption(_ error: any Error, _ context: OperationContext) -> Bool {
        switch error as? OperationError {
        case .diskFull, .limitExceeded(.memory, _, _), .limitExceeded(.untrustedMemory, _, _): true
        case .limitExceeded(.disk(let limit), _, _): limit.isReducedByFullDisk
        default: Task.isCancelled && (isDraining() || jobs.isStopped || context.isInterrupted())
        }
    }

    /// Gives a single-branch mount a replica before its step ends, so that the next step has the writes if this node fails.
    private func replicate(singleBranch grant: Grant, _ context: OperationContext) async {
        guard !dialer.peersInService.isEmpty, !settings.isLocal(grant.use.id), !Task.isCancelled else { return }
        await save(grant.branch)
        do {
            if let failure = table[grant.branch]?.failure { throw VertexFailure(failure.reason) }
            _ = try await replicate(grant.branch, isUrgent: true)
        } catch {
            context.warn(grant.use.id, "has no replica, so this step's writes are lost if its node fails: \(error)")
        }
    }

    /// Whether a step must not get a directory with outputs of other sources.
    func checksSources(_ sources: StepSources, for use: CacheMountUse) -> Bool {
        use.writes && !sources.isEmpty && !settings.isDownloadCache(use.id)
    }

    private func record(_ sources: StepSources, in grants: [Grant], hasEnded: Bool) async {
        for grant in grants where checksSources(sources, for: grant.use) {
            guard let write = grant.write else { continue }
            await storage.record(write, of: sources, in: grant.branch, hasEnded: hasEnded)
        }
    }

    /// Adds a step's writes to the histories of its branches, and returns the grants with them.
    private func begin(_ grants: [Grant], step: Int, _ context: OperationContext) async -> [Grant] {
        let (now, time) = (clock.elapsed, unixMilliseconds)
        let (begun, wereSynced) = change { state in
            let wereSynced = grants.filter { $0.use.writes && state.table[$0.branch]?.record.isSynced == true }
            let begun: [Grant] = grants.map {
                let write: MountWrite? = state.table.begin(
                    $0.request, in: $0.branch, mount: $0.use.hash, at: now, unixMilliseconds: time)
                return Grant(use: $0.use, request: $0.request, branch: $0.branch, write: write)
            }
            state.secretUses[step] = context.secretUse
            state.propagateMarks()
            state.propagateProducers(of: context, at: time)
            return (begun, wereSynced)
        }
        for grant in wereSynced { await storage.flushState(of: grant.branch) }
        return begun
    }

    /// Returns a step's mount, and then those of its ancestor scopes up to the first one that was reset.
    ///
    /// A withheld mount comes last even after a reset, because a nearer scope may have an earlier copy of it.
    func sources(of use: CacheMountUse, _ context: OperationContext) -> [BranchRequest.Source] {
        var sources: [BranchRequest.Source] = []
        var inherits: Bool = true
        for scope in context.scope.readable {
            let isWithheld: Bool = scope != context.scope && settings.withholdsMounts(of: scope)
            guard inherits || isWithheld else { continue }
            let mount = MountName(
                id: use.id, rootKey: use.rootKey, scope: scope,
                revocation: invalidations.table.revocationGeneration(in: scope))
            let allowsSecrets =
                scope == context.scope
                || context.build?.secretSharingScopes.contains(scope) == true
                    && settings.scopes.current.sharesSecretResults(of: scope)
            let generation = generation(of: mount.key, in: context.scope)
            sources.append(
                BranchRequest.Source(
                    mount: mount, generation: generation, allowsSecrets: allowsSecrets, isWithheld: isWithheld))
            if settings.isLocal(use.id) { break }
            if generation.wasReset { inherits = false }
        }
        return sources
    }

    /// Starts a new generation of a mount, unless this build has done so; returns whether it has started one.
    func reset(_ mount: MountName, by build: UInt64) async -> Bool {
        let time = unixMilliseconds
        let entries = await resets.update { table in
            let old = (table[mount.key.hex]?.generation ?? MountGeneration()).including(
                invalidations.table, of: mount.key, in: mount.scope)
            let new = old.reset(by: build, unixMilliseconds: time)
            return new == old ? [] : [MountReset(key: mount.key.hex, generation: new)]
        }
        // Without a quorum, the build fails when it publishes its invalidations.
        if !entries.isEmpty { try? await resets.publish(entries) }
        await invalidations.publish(entries.map { $0.generation.invalidation(of: mount, by: dialer.selfID) })
        return !entries.isEmpty
    }

    /// Acquires a mount's cluster-wide lock, and returns a function that releases it.
    private func lock(_ use: CacheMountUse, _ context: OperationContext) async throws -> @Sendable () -> Void {
        guard !dialer.livePeerIDs.isEmpty, !settings.isLocal(use.id) else { return {} }
        let key = Lineage.marker("lock of a cache mount", context.scope.storageKey(use.rootKey).hex)
        let lock = MountLock(claims: claims, key: key)
        let notice = "waiting for the cache mount \(use.id), which one step at a time uses in the cluster"
        let granted = try await WaitNotice.during(notice, context.progress, clock: clock) { _ in
            try await lock.acquire()
        }
        let end = Promise<Void>()
        jobs.start { await lock.hold(granted) { try? await end.value } }
        return { end.fulfil(()) }
    }
}

extension ClusterMounts.State {
    /// Gives every running step the marks of its directories, and every directory those of the steps that can write to it.
    ///
    /// A step can copy a secret from one of its mounts to another, so this repeats until nothing changes.
    fileprivate mutating func propagateMarks() {
        var hasChanged = true
        while hasChanged {
            hasChanged = false
            for branch in table.branches where !branch.holders.isEmpty {
                let writers = branch.holders.filter(\.writes).compactMap { secretUses[$0.step] }
                let mark = writers.reduce(branch.history.mark) { $0.union($1.mark) }
                table.update(branch.id) { $0.record.directory?.mark = mark }
                for use in branch.holders.compactMap({ secretUses[$0.step] }) where !use.received.covers(mark) {
                    use.receive(mark)
                    hasChanged = true
                }
            }
        }
    }
}

extension CacheMountUse {
    /// `MountWrite.mount`.
    var hash: UInt64 { MountWrite.mount(id: id, key: rootKey) }
}

extension OperationContext {
    func warn(_ mount: String, _ text: String) {
        log(2, Array("peerbuild: warning: cache mount \(mount) \(text)\n".utf8))
    }
}
