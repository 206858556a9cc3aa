internal import CacheMap
internal import Cluster
package import ClusterCache
internal import ClusterModel
internal import OCI
internal import Tasks
internal import Transfer
internal import Worker

/// Cache mounts in the bucket.
///
/// Each writer uploads whole snapshots. A reader merges those that do not conflict with its directory.
extension ClusterMounts: BucketSource {
    /// The most snapshots of one mount that the bucket keeps although none replaces another.
    private static let storedMax = 32
    /// The seconds for which a replaced snapshot stays, for readers that have not seen its replacement.
    private static let replacedSeconds: Int64 = 300

    var bucket: (any CacheBucket)? { snapshotter.fetcher.bucket }
    package var bucketKind: BucketItem.Kind { .mount }

    /// Returns the bucket's snapshots of all mounts with an id, newest first, including those whose layer is lost.
    func stored(_ id: String, in scope: CacheScope) -> [StoredMount] {
        let items = bucket?.items(.init(.mount, Lineage.marker(ofCacheMount: id, in: scope).digest)) ?? []
        return items.reversed().compactMap { try? StoredMount($0) }
    }

    /// Adopts the latest generation of a mount that any writer of the bucket has started.
    func adoptStoredGeneration(of key: String, id: String, in scope: CacheScope) {
        let known = stored(id, in: scope).filter { $0.key == key }.map(\.generation)
        adopt(known.reduce(resets.table[key]?.generation ?? MountGeneration()) { $0.latest($1) }, of: key)
    }

    /// Makes a reset known to the build's coordinator, which stores it in the bucket before the build returns.
    func publishReset(of key: String, to generation: MountGeneration) async {
        guard bucket != nil else { return }
        // Without a quorum, the build fails when it publishes its invalidations.
        try? await resets.publish([MountReset(key: key, generation: generation)])
    }

    package func obsolete(among items: [BucketItem]) -> [BucketItem] {
        let settled = UnixTime.seconds - Self.replacedSeconds
        var kept: [StoredMount] = []
        return items.reversed().filter { item in
            guard let mount = try? StoredMount(item),
                mount.generation.latest(resets.table[mount.key]?.generation ?? mount.generation).id
                    == mount.generation.id
            else { return true }
            let replacements = kept.filter { $0.replaces(mount) }
            if item.lastUsed < settled,
                kept.count >= Self.storedMax || replacements.contains(where: { $0.item.created < settled })
            {
                return true
            }
            kept.append(mount)
            return false
        }
    }

    package func addOffers(to round: inout UploadRound) async {
        // Every node drops the same ones, long after garbage collection has removed their snapshots.
        if resets.table.entries.count > Self.generationsMax {
            resets.remove(resets.table.entries.sorted { $1.supersedes($0) }.dropLast(Self.generationsMax))
        }
        let groups = Dictionary(grouping: all) { Lineage.marker(ofCacheMount: $0.state.id, in: $0.state.scope) }
        for (marker, replicas) in groups
        where round.isDrain || round.neededMounts.contains(marker)
            || replicas.contains(where: { $0.state.written / 1_000 >= round.since })
        {
            await offer(replicas, of: marker, to: &round)
        }
    }

    /// Offers all directories of a mount together, because a step's writes may be in any of them.
    private func offer(_ replicas: [TrackedMount], of marker: CacheKey, to round: inout UploadRound) async {
        let (now, bucket) = (UnixTime.now(), round.bucket)
        var (offer, isNew) = (
            UploadRound.Offer([], cost: .greatestFiniteMagnitude), round.neededMounts.contains(marker)
        )
        for mount in replicas {
            let (key, before) = (mount.directory.key, mount.state)
            adoptStoredGeneration(of: key, id: before.id, in: before.scope)
            guard before.generation.id == generation(of: key).id else { continue }
            let isShared = settings.isShared(before.id)
            if isShared, before.writers == 0 || before.isRecorded { await save(mount) }
            var found: (state: TrackedMount.State, snapshot: TrackedMount.Snapshot?)?
            try? await mount.withExclusiveAccess {
                found = (mount.state, isShared ? mount.snapshot(pinnedIn: round.pins) : nil)
            }
            guard let (state, snapshot) = found, !isShared || state.saved >= before.ended && !state.hasUnfinishedFiles
            else {
                if mount.state.failure == nil { round.postponed += 1 } else { round.isPartial = true }
                return
            }
            var merges = state.stored[key] ?? StoredMount.Merges()
            let known = stored(state.id, in: state.scope).filter { $0.key == key }
            // As on one builder, a reset leaves the steps cached that wrote before it.
            for other in known where other.generation.id != state.generation.id || state.vector.covers(other.vector) {
                merges.add(other.item.writers)
            }
            merges.add([dialer.selfID: now])
            let item = StoredMount.item(
                .init(.mount, marker.digest), key: key, state, snapshot, writers: merges.writers, at: now)
            offer.items.append(item)
            let usable = known.filter { $0.generation.id == state.generation.id && bucket.isComplete($0.item) }
            if !state.vector.isEmpty, !usable.contains(where: { $0.vector.covers(state.vector) }) { isNew = true }
            guard offer.base == nil else { continue }
            let inherited = state.scope.parent?.readable.flatMap { stored(state.id, in: $0) } ?? []
            offer.base = (usable + inherited).first { $0.item.access.isImplied(by: item.access) }?.snapshot?.layer.id
        }
        if isNew { round.offers.append(offer) }
    }
}
