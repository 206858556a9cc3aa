internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import Solver
internal import Tasks

/// A build reads the cluster's invalidations once, when it begins, and publishes its own once, when it ends.
extension SolverShell {
    /// Settles `Client.isCurrent`.
    func catchUp(_ client: Client) async {
        let (invalidations, name) = (records.invalidations, "asking other nodes which results were replaced")
        var isCurrent = await invalidations.catchUp(within: WaitNotice.delay)
        if !isCurrent, !Task.isCancelled {
            let retried = try? await client.progress.around(name) { _ in
                await invalidations.catchUp(within: ReplicatedMaps.quorumTimeout)
            }
            isCurrent = retried == true
        }
        guard !Task.isCancelled else {
            client.isCurrent.fail(CancellationError())
            return
        }
        if !isCurrent {
            client.progress.warn(
                name,
                "too few nodes have told this one which cached results were replaced or revoked, so all steps run "
                    + "again; check the connections with `peerbuild doctor`")
        }
        clients[client.id]?.generation = invalidations.nextGeneration()
        client.isCurrent.fulfil(isCurrent)
    }

    /// Whether the entry for a refreshed step may replace a result that nothing else keeps from coming back.
    ///
    /// `lineage` is that of the new result. Most refreshed steps have the key of a new commit, and so never had a result.
    func mustLast(_ refresh: Invalidation, of key: CacheKey, _ lineage: Lineage, for client: Client) async -> Bool {
        let isKnown = { [records] in records.invalidations.table.needsLastingEntry(for: key, lineage, in: refresh.scope)
        }
        if let lasts = isKnown() { return lasts }
        guard client.imports.isEmpty else { return true }
        // Once for each chain of steps.
        let run = lineage.runs.filter { $0.generation == refresh.generation }
        if run.count == 1, let bucket = records.bucket {
            await bucket.catchUp()
            var own = Lineage()
            own[key] = run[0]
            var mark = FoundRecord(keyOnly: Invalidation.mark(of: key), lineage: own, scope: refresh.scope)
            // Like an invalidation, it is for read-only keys too.
            mark.sourceMark = AccessMark()
            guard (try? await records.add(keyOnly: [(mark, "refresh")])) != nil else { return true }
        }
        let found = Promise<Void>()
        _ = await records.find(key, in: refresh.scope.readable, queriesAll: true, lookahead: nil) { record in
            if record.result.lineage[key]?.generation ?? 0 < refresh.generation { found.fulfil(()) }
            return false
        }
        return found.outcome != nil || records.bucket?.isUsable == false || Task.isCancelled || isKnown() == true
    }

    /// Applies the invalidation of a vertex that has run, and leaves its publication to the end of its builds.
    func refreshed(_ id: VertexID, _ refresh: Invalidation) async {
        let builds = owners(of: id).map(\.id)
        guard !builds.isEmpty else {
            await records.invalidations.publish([refresh])
            return
        }
        for build in builds { clients[build]?.refreshes = true }
        unpublished.append(refresh)
        await records.invalidations.apply([refresh])
    }

    /// Publishes the invalidations of all builds, because they may share vertices.
    func publishRefreshes() async -> QuorumError? {
        let entries = unpublished
        if let error = await records.invalidations.publish(entries) { return error }
        // Only now, so that a build which ends meanwhile waits for them too.
        unpublished.removeAll(where: Set(entries).contains)
        return nil
    }
}
