internal import CacheMap
package import Cluster
internal import ClusterCache
package import ClusterModel
package import Interfaces
internal import OCI
internal import Synchronization
internal import Tasks

extension ClusterMounts: NodeComponent {
    /// The maximum number of recent resets; the invalidation table has the others too.
    private static let resetsMax = 4_096
    /// The interval at which the replicated maps are cut to their sizes.
    private static let trimInterval = Duration.seconds(60)

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.mountBranches) { try await self.serve($0, from: $1) }
    }

    /// Lists this node as a holder of the branches that it has found, unless the map says so already.
    package func start() async {
        change { _ in }
        for branch in table.branches {
            let entry = holders(of: branch.id.key).announcing(
                branch.mount, at: dialer.selfID, project: nil, now: unixMilliseconds)
            guard var entry else { continue }
            entry.written = max(entry.written, branch.history.time)
            await holders.update { [entry] _ in [entry] }
        }
    }

    package func run() async {
        while (try? await clock.sleep(for: Self.trimInterval)) != nil {
            holders.remove(Array(holders.table.entries).excess)
            guard resets.table.entries.count > Self.resetsMax else { continue }
            resets.remove(resets.table.entries.sorted { $1.supersedes($0) }.dropLast(Self.resetsMax))
        }
    }

    /// Replaces the replicas that the peer had.
    package func nodeLost(_ peer: PeerID, hasLeft: Bool) async {
        for key in Set(table.branches.map(\.id.key)).sorted()
        where holders(of: key).contains(where: { $0.key.node == peer }) {
            handle(.holderLost(key: key))
        }
    }

    package var stateUsage: [StateLimit: Int] {
        [.cacheMountHolders: holders.table.entries.count]
    }

    package func drainReplicator() -> (any DrainReplicator)? {
        // The next step on a peer must get the writes even if the bucket is away.
        MountReplicator(self).unless(drainedTo: storage.bucket) { [dialer] in dialer.peersInService.isEmpty }
    }

    /// Syncs the directories, so that they are used after a reboot.
    package func stop(leaving: Bool) async {
        let unsynced = table.branches.filter { $0.record.hasDirectory && !$0.record.isSynced }
        guard !unsynced.isEmpty, await storage.sync() else { return }
        for branch in unsynced {
            handle(.synced(branch.id, head: branch.history.head))
            await storage.flushState(of: branch.id)
        }
    }

    package func cacheUsage() async throws -> [CacheUsage] {
        var entries: [CacheUsage] = []
        for branch in table.branches {
            let usage = await storage.usage(of: branch.id, scope: branch.mount.scope, isInUse: !branch.holders.isEmpty)
            if let usage { entries.append(usage) }
        }
        return entries
    }

    /// Counts the layer of a snapshot as part of its branch, because they are evicted together.
    package func folding(_ entries: [CacheUsage]) async -> [CacheUsage] {
        // A layer that a scope has inherited counts for its ancestor.
        let branches = table.branches.sorted { $0.mount.scope.components.count < $1.mount.scope.components.count }
        let owners = Dictionary(branches.compactMap { branch in branch.record.layer.map { ($0.hex, "\(branch.id)") } })
        { first, _ in first }
        guard !owners.isEmpty else { return entries }
        let layers = Dictionary(entries.compactMap { layer in owners[layer.id].map { ($0, layer) } }) { first, _ in
            first
        }
        return entries.filter { owners[$0.id] == nil }.map { entry in
            var entry = entry
            entry.size += layers[entry.id]?.size ?? 0
            entry.inodes += layers[entry.id]?.inodes ?? 0
            return entry
        }
    }

    package func evict(_ entry: CacheUsage) async throws -> Bool {
        guard let id = BranchID(entry.id) else { return false }
        // A snapshot must not keep `prune` or a full disk waiting.
        while case let (branch?, changed) = state.withLock({ ($0.table[id], $0.changed) }), branch.holders.isEmpty,
            !branch.isUnused
        {
            jobs.cancel(Self.snapshotJob(of: id))
            guard try await withTimeout(PeerClient.defaultTimeout, clock: clock, { try await changed.value }) != nil
            else {
                return false
            }
        }
        handle(.evicted(id))
        await storage.cleanUp()
        return table[id] == nil
    }
}
