internal import Cluster
internal import ClusterModel
internal import Interfaces
internal import OCI
internal import Tasks
internal import Transfer
internal import Worker

/// The replicas of a cache mount in an ancestor of a step's scope.
struct AncestorMount: Sendable {
    let scope: CacheScope
    let key: String
    let generation: MountGeneration
    /// The nodes that have the current generation, this one first.
    let holders: [(node: PeerID, status: MountStatus)]
    /// See `FoundHolders.skipped`.
    let skipped: [PeerID]
}

/// Cache mounts in cache scopes.
extension ClusterMounts {
    /// Returns the mounts that a step's mount inherits from, nearest first, up to the first one that was reset.
    ///
    /// Their finished writes are in snapshots afterwards.
    func findAncestors(of use: CacheMountUse) async -> [AncestorMount] {
        guard let parent = use.scope.parent, settings.isShared(use.id) else { return [] }
        let ancestors = await parent.readable.concurrentMap { [self] scope in
            adoptStoredGeneration(of: use.key(in: scope), id: use.id, in: scope)
            return await findMount(use.key(in: scope), in: scope)
        }
        guard let reset = ancestors.firstIndex(where: { $0.generation != MountGeneration() }) else { return ancestors }
        return Array(ancestors[...reset])
    }

    private func findMount(_ key: String, in scope: CacheScope) async -> AncestorMount {
        let found = await findHolders(of: key)
        let others = found.statuses
            .compactMap { node, status in status.map { (node: node, status: $0) } }
            .sorted { $0.status.vector.latest > $1.status.vector.latest }
        let current = adopt(others.reduce(MountGeneration()) { $0.latest($1.status.generation) }, of: key)
        for replica in replicas(of: key) { await save(replica) }
        let holders = [(node: dialer.selfID, status: status(of: key))] + others
        return AncestorMount(
            scope: scope, key: key, generation: current,
            holders: holders.filter { $0.status.generation.id == current.id }, skipped: found.skipped)
    }

    /// Gives every running step the marks of its mounts, and every mount those of the steps that can write to it.
    ///
    /// Call it before a step starts or marked files appear in a directory.
    func propagateSecrets() {
        var hasChanged = true
        while hasChanged {
            hasChanged = false
            for mount in all {
                let state = mount.state
                let writers = state.steps.filter(\.use.writes).map(\.use.secretUse.mark)
                let mark = writers.reduce(state.mark) { $0.union($1) }
                if mark != state.mark { mount.change { $0.mark.formUnion(mark) } }
                for step in state.steps where !step.use.secretUse.received.covers(mark) {
                    step.use.secretUse.receive(mark)
                    hasChanged = true
                }
            }
        }
    }
}
