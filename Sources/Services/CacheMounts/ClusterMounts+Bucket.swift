internal import CacheMap
internal import Cluster
package import ClusterCache
internal import ClusterModel
internal import OCI
internal import Tasks

/// The snapshots of cache mounts in the bucket.
///
/// The value of an item is a `BranchOffer`. One that is `uncopyable` has no layer, and hides the snapshots that it
/// continues: otherwise every short-lived node would download the last one, and outgrow the limit again.
extension ClusterMounts: BucketSource {
    /// The most snapshots of one mount that the bucket keeps although none replaces another.
    private static let storedMax = 64
    /// The seconds for which a replaced snapshot stays, for readers that have not seen its replacement.
    private static let replacedSeconds: Int64 = 300

    package var bucketKind: BucketItem.Kind { .mount }

    /// Returns the complete items of some mounts that no other replaces, each mount's newest first.
    ///
    /// There are none while the bucket is unusable.
    func stored(_ mounts: [MountName]) async -> [(item: BucketItem, offer: BranchOffer)] {
        guard let bucket = storage.bucket, bucket.isUsable, !mounts.isEmpty else { return [] }
        func keys(of mount: MountName) -> [BucketItem.Key] {
            [Lineage.formerName(ofCacheMount: mount.id, in: mount.scope).digest, mount.key].map { .init(.mount, $0) }
        }
        let view = await bucket.lookUp(mounts.flatMap(keys))
        var candidates = mounts.flatMap { mount in
            keys(of: mount).flatMap { view[$0] }.reversed().compactMap { item in
                (try? BranchOffer(item)).flatMap { $0.branch.key == mount.key ? (item: item, offer: $0) : nil }
            }
        }
        // A busy mount has many replaced snapshots, and the check of each would cost a request.
        while true {
            let latest = candidates.reduce(into: candidates[..<0]) { latest, next in
                let isReplaced = latest.contains {
                    $0.offer.branch.key == next.offer.branch.key && $0.offer.history.replaces(next.offer.history)
                }
                if !isReplaced { latest.append(next) }
            }
            let incomplete = await Set(latest.map(\.item.id)).subtracting(bucket.complete(latest.map(\.item)).map(\.id))
            guard !incomplete.isEmpty else { return Array(latest) }
            candidates.removeAll { incomplete.contains($0.item.id) }
        }
    }

    func recordUse(ofStored offer: BranchOffer, _ mount: MountName) async {
        for found in await stored([mount]) where found.offer == offer { storage.bucket?.use(found.item) }
    }

    package func obsolete(among items: [BucketItem]) -> [BucketItem] {
        let settled = clock.unixNanoseconds / 1_000_000_000 - Self.replacedSeconds
        let all = items.compactMap { item in (try? BranchOffer(item)).map { (item: item, offer: $0) } }
            .filter { !generation(of: $0.offer.branch.key, in: $0.item.access.scope).supersedes($0.offer.history) }
        let current = all.filter { item, offer in
            item.lastUsed >= settled
                || !all.contains {
                    $0.item.created < settled && $0.offer.history.time > offer.history.time
                        && $0.offer.history.replaces(offer.history)
                }
        }
        let kept = Set(current.map(\.item).sorted { $0.lastUsed > $1.lastUsed }.prefix(Self.storedMax).map(\.id))
        return items.filter { !kept.contains($0.id) }
    }

    package func addOffers(to round: inout UploadRound) async {
        for found in table.branches where found.history.head != nil && !settings.isLocal(found.mount.id) {
            let lastUsed = (clock.unixNanoseconds / 1_000_000_000) - (clock.elapsed - found.lastUsed).components.seconds
            guard round.isDrain || found.hasUnsavedWrites || lastUsed + 1 >= round.since,
                !isReplaced(found)
            else { continue }
            // The steps of one build follow each other closely, and must not wait for a snapshot.
            if round.isDrain || clock.elapsed - found.lastUsed >= settings.snapshotDelay { await save(found.id) }
            guard let branch = table[found.id] else { continue }
            if branch.hasUnsavedWrites {
                if branch.failure == nil { round.postponed += 1 } else { round.isPartial = true }
            }
            for offer in offers(of: [branch.id.key]) where offer.branch == branch.id {
                await add(offer, of: branch.mount, to: &round)
            }
        }
    }

    private func add(_ offer: BranchOffer, of mount: MountName, to round: inout UploadRound) async {
        let (known, layer) = (await stored([mount]), offer.snapshot?.layer.id)
        guard offer.state != .idle, offer.state != .busy,
            !known.contains(where: { $0.offer.history.replaces(offer.history) }),
            layer.map({ round.pins.hold([$0]) }) ?? true
        else { return }
        // Every node that has the snapshot writes the same item.
        var offer = offer
        offer.branch = BranchID(key: mount.key, number: 0)
        // The read-only key of any scope decrypts the other items of the root scope.
        let mark: AccessMark = settings.withholdsMounts(of: mount.scope) ? .secret : offer.history.mark
        var item = BucketItem(
            .init(.mount, mount.key), access: .init(mount.scope, mark: mark), value: offer.encoded,
            at: clock.unixNanoseconds / 1_000_000_000)
        item.contents = layer.map { [.init(.layer, $0)] } ?? []
        let inherited = table.branches.filter {
            $0.mount.id == mount.id && $0.mount.scope != mount.scope && $0.mount.scope.contains(mount.scope)
                && !settings.withholdsMounts(of: $0.mount.scope)
        }
        let bases = await (known + stored(inherited.map(\.mount)))
            .filter { $0.offer.snapshot != nil && $0.item.access.isImplied(by: item.access) }
        let base = bases.first { offer.history.contains($0.offer.history) } ?? bases.first
        round.offers.append(
            UploadRound.Offer([item], cost: .greatestFiniteMagnitude, base: base?.offer.snapshot?.layer.id))
    }
}

extension BranchOffer {
    /// Decodes an item of the kind `mount`; a snapshot of version 0.2.0 becomes the start of a history.
    package init(_ item: BucketItem) throws {
        guard item.value.first == UInt8(2 * Digest.byteCount) else {
            try self.init(decoding: item.value, from: .bucket)
            return
        }
        var reader = ByteReader(item.value)
        let key = Digest(hex: try reader.readText("key", limit: 2 * Digest.byteCount))
        let generation = try MountGeneration(from: &reader)
        guard let key, let layer = item.contents.first?.name, reader.remaining >= 8 else { throw CodecError.truncated }
        // The size comes last, after a version vector.
        var rest = ByteReader(layer.bytes + item.value.suffix(8))
        let history = MountHistory(
            importedAs: item.version.firstWord, at: UInt64(clamping: item.created) &* 1_000,
            mark: item.access.level == .shared ? AccessMark() : .secret, generation: generation.stamp)
        self.init(
            holder: .bucket, branch: BranchID(key: key, number: 0), history: history,
            state: .snapshot(try rest.readLayer()))
    }
}
