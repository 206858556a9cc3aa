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

    /// Applies the invalidation of a vertex that has run, and leaves its publication to the end of its builds.
    func refreshed(_ id: VertexID, _ refresh: Invalidation) async {
        let builds = owners(of: id).map(\.0)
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
