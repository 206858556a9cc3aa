package import Authorization
internal import CacheMap
package import Cluster
package import ClusterCache
package import ClusterModel
internal import ContentStore
internal import Gossip
internal import ImageCatalog
package import Interfaces
package import Logging
package import OCI
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// A node's access to the saved images of its cluster.
///
/// Every node has a copy of the whole index, which a read brings up to date. `SavedImageTable` makes the decisions.
package final class SavedImageService: NodeComponent {
    /// The saved images of the whole cluster, in numbers.
    package struct Usage: Sendable {
        package let images: Int
        /// The images with fewer than two live holders, although the cluster has more nodes.
        package let underReplicated: Int
        /// The images without a live holder.
        package let unavailable: Int
        /// The size of the distinct blobs.
        package let bytes: Int64
        package let quota: Int64
    }

    /// The longest time between two rounds of expiry and repair.
    private static let maintenanceInterval = Duration.seconds(15)
    /// The time for which a list, or a pull of a known digest, waits for the witnesses; the dashboard must not hang.
    private static let listTimeout = Duration.seconds(2)
    /// The time after a restart for which a list waits for the other nodes, which may be starting too.
    private static let restartTimeout: Duration = .seconds(10)
    /// The interval at which such a list looks for the holders.
    private static let holderPollInterval: Duration = .milliseconds(50)

    private let liveSettings: LiveSetting<SavedImageSettings>
    package var settings: SavedImageSettings { liveSettings.current }
    /// The size to which this node's cache may grow.
    private let capacity: Int64
    private let cluster: any ClusterMembership
    private let liveScopes: LiveSetting<ScopePolicies>
    private var scopes: ScopePolicies { liveScopes.current }
    let store: SavedImageStore
    fileprivate let holders: SavedImageHolders
    private let invalidations: Invalidations
    private let bucket: (any CacheBucket)?
    private let blobs: ContentStore
    /// The checksums of the revocations and of the index when no image was left to remove.
    private let checked = Mutex<[UInt64]>([])
    /// The end of `restartTimeout`; nil if the node has started without images.
    private let restartDeadline: Mutex<ContinuousClock.Instant?>
    private let selfID: PeerID
    private let logger: Logger

    /// Reads the index, and pins the blobs that this node holds.
    package init(
        _ settings: LiveSetting<SavedImageSettings>, scopes: LiveSetting<ScopePolicies>, stores: NodeStores,
        cluster: any ClusterMembership,
        maps: ReplicatedMaps, fetcher: LayerFetcher, disk: GarbageCollector,
        invalidations: Invalidations, logger: Logger
    ) throws {
        liveSettings = settings
        liveScopes = scopes
        self.logger = logger
        self.invalidations = invalidations
        bucket = fetcher.bucket
        blobs = stores.blobs
        selfID = cluster.selfID
        self.cluster = cluster
        capacity = disk.capacity
        store = try SavedImageStore(maps: maps, selfID: selfID, blobs: stores.blobs, logger: logger)
        restartDeadline = Mutex(store.table.entries.isEmpty ? nil : .now + Self.restartTimeout)
        holders = SavedImageHolders(
            store: store, cluster: cluster, blobs: stores.blobs, fetcher: fetcher, disk: disk,
            bytesMax: { [capacity] in settings.current.quota == nil ? capacity / 2 : .max },
            repairDelay: settings.current.repairDelay, logger: logger)
    }

    /// The most bytes of distinct blobs in the whole cluster.
    package var quota: Int64 {
        settings.quota(forCaches: [capacity] + cluster.livePeers.map { Int64($0.metadata.cacheMebibytes) << 20 })
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(unary: .holdImage) { [holders] (request: Peerbuild_Peer_V1_SavedImage, _) in
            let image = try PeerMessage.savedImageEntry(request).image
            do { try await holders.hold(image) } catch { return Google_Protobuf_StringValue("\(error)") }
            return Google_Protobuf_StringValue()
        }
    }

    package func start() async {
        // Opening a large root directory may have taken most of the time.
        restartDeadline.withLock { if $0 != nil { $0 = .now + Self.restartTimeout } }
    }

    /// Expires and repairs images until the task is cancelled.
    package func run() async {
        let interval = min(Self.maintenanceInterval, settings.repairDelay)
        await withDiscardingTaskGroup { group in
            // Copies can take minutes, which must not delay the index.
            group.addTask { while (try? await Task.sleep(for: interval)) != nil { await self.holders.repair() } }

            // The first round includes what has expired while the node was stopped.
            var expiredUntil: Int64 = 0
            while (try? await Task.sleep(for: interval)) != nil {
                expiredUntil = expire(since: expiredUntil)
                await checkRevocations()
            }
        }
    }

    private func checkRevocations() async {
        let tables = [invalidations.revocationChecksum, store.index.checksum]
        guard tables != checked.withLock(\.self) else { return }
        do {
            try await removeRevoked()
            checked.withLock { $0 = tables }
        } catch {
            logger.debug("cannot remove revoked images", metadata: ["error": "\(error)"])
        }
    }

    /// Gets the saves of other clusters, which may have missed a revocation.
    private func catchUpWithBucket() async {
        guard let bucket else { return }
        await bucket.catchUp()
        await checkRevocations()
    }

    /// Whether the cache bucket has all blobs of an image, as far as `CacheBucket.mayContain` can tell.
    package func isInBucket(_ image: SavedImage) -> Bool { bucket?.mayContain(image.bucketKey) == true }

    /// Records and deletes the images that have expired since a Unix time, and returns the time for the next call.
    private func expire(since earlier: Int64) -> Int64 {
        let (now, view) = (UnixTime.seconds, holders.view)
        for image in store.table.images(expiredSince: earlier, at: now) where view.recordsExpiry(of: image) {
            audit("removing", image, method: "expiry", by: image)
        }
        store.purge(at: now)
        return now
    }

    /// Removes the images that `cache revoke` has missed, such as those saved on the other side of a partition.
    package func removeRevoked() async throws {
        guard invalidations.table.revocationGeneration > 0,
            store.table.images(below: .root, at: UnixTime.seconds).contains(where: isRevoked)
        else { return }
        // Usually another node has removed them.
        let revoked = await store.currentTable().images(below: .root, at: UnixTime.seconds).filter(isRevoked)
        guard !revoked.isEmpty else { return }
        for image in revoked { audit("removing", image, method: "revocation", by: nil) }
        try await remove(revoked)
    }

    private func isRevoked(_ image: SavedImage) -> Bool {
        (try? Lineage(decoding: image.origins)).map { invalidations.table.isValid($0) } != true
    }

    /// Writes an audit record; `saved` is the image whose build has caused the change, if one has.
    private func audit(
        _ outcome: String, _ image: SavedImage, method: String, by saved: SavedImage?, replacing old: Digest? = nil
    ) {
        var logger = logger
        // The level applies only to clients without an identity, such as that of an embedded node.
        if saved?.client.isEmpty != true { logger.logLevel = .notice }
        let client = saved.map { $0.client.isEmpty ? ClientIdentity.unauthenticatedAdmin.name : $0.client }
        let fields = [
            "identity": client.map(ClientIdentity.escaped), "build": saved.map { ClientIdentity.escaped($0.build) },
            "scope": image.scope.description, "method": method, "outcome": outcome, "target": image.auditText,
            "previous": old?.description,
        ]
        logger.notice("audit", metadata: fields.compactMapValues { $0.map { .string($0) } })
    }

    /// Replaces the entries of the blobs that this node holds for images.
    package func folding(_ entries: [CacheUsage]) async -> [CacheUsage] {
        let images = store.table.images(below: .root, at: UnixTime.seconds)
        return entries.foldingBlobs(of: images.filter { $0.holders.contains(selfID) }, scopes)
    }

    package func drainReplicator() -> (any DrainReplicator)? {
        ImageHandover(self).unless(drainedTo: bucket) { [holders] in holders.view.inService.isEmpty }
    }

    /// The number of this node's images that no node in service holds.
    package var imagesToHandOver: Int {
        let (inService, now) = (holders.view.inService, UnixTime.seconds)
        return store.table.images(heldBy: selfID, at: now).count { !$0.holders.contains(where: inService.contains) }
    }

    package var stateUsage: [StateLimit: Int] {
        let (entries, now) = (store.table.entries, UnixTime.seconds)
        let blobs = entries.reduce(0) { $0 + ($1.isLive(at: now) ? $1.image.blobs.count : 0) }
        return [.savedImages: entries.count, .savedImageBlobs: blobs]
    }

    package var usage: Usage {
        let (table, live, now) = (store.table, holders.view.live, UnixTime.seconds)
        let copies = table.images(below: .root, at: now).map {
            isInBucket($0) ? SavedImageTable.copies : $0.holders.count(where: live.contains)
        }
        return Usage(
            images: copies.count, underReplicated: copies.count { $0 < min(SavedImageTable.copies, live.count) },
            unavailable: copies.count { $0 == 0 }, bytes: table.bytes(at: now), quota: quota)
    }
}

private actor ImageHandover: DrainReplicator {
    private let images: SavedImageService
    private var lastError: String?

    init(_ images: SavedImageService) { self.images = images }

    func replicateForDrain() async { lastError = await images.holders.handOver() }

    var remainder: DrainRemainder { DrainRemainder(images.imagesToHandOver, "saved image", lastError: lastError) }
}

/// The bucket has the index like every replicated map, and the blobs for as long as an entry names them.
extension SavedImageService: BucketSource {
    package var bucketKind: BucketItem.Kind { .image }

    package func addOffers(to round: inout UploadRound) async {
        let now = UnixTime.seconds
        let images = store.table.images(heldBy: selfID, at: now)
            .filter { [round] in $0.created >= round.since || !isInBucket($0) }
        let view = await round.bucket.lookUp(
            images.flatMap { [$0.bucketKey] + $0.blobs.map { .init(.blob, $0.digest) } })
        for image in images where !view.has(image) && image.blobs.allSatisfy({ blobs.contains($0.digest) }) {
            var item = BucketItem(
                image.bucketKey, access: .init(image.scope, .secret),
                value: Array(image.repository.utf8), at: now)
            item.contents = image.blobs.map { .init(.blob, $0.digest) }
            // Unlike a result, it is not rebuilt on demand.
            round.offers.append(.init([item], cost: .infinity))
        }
    }

    package func obsolete(among items: [BucketItem]) -> [BucketItem] {
        let isLive = items.contains { item in
            store.table.images(
                in: String(decoding: item.value, as: UTF8.self), for: item.access.scope, scopes, at: UnixTime.seconds
            )
            .contains { $0.root.digest == item.key.name }
        }
        return isLive ? [] : items
    }
}

extension SavedImage {
    var bucketKey: BucketItem.Key { .init(.image, root.digest) }
}

extension BucketView {
    func has(_ image: SavedImage) -> Bool {
        self[image.bucketKey].contains {
            $0.access.scope == image.scope && $0.value.elementsEqual(image.repository.utf8) && isComplete($0)
        }
    }
}

extension SavedImageService: SavedImageIndex {
    package func image(in repository: String, tagged tag: String, for reader: CacheScope) async throws -> SavedImage? {
        try await images(in: repository, for: reader, within: SavedImageStore.quorumTimeout).first { $0.tag == tag }
    }

    package func images(
        in repository: String, containing digest: Digest, for reader: CacheScope
    ) async throws -> [SavedImage] {
        func known() -> [SavedImage] {
            store.table.images(in: repository, for: reader, scopes, at: UnixTime.seconds)
                .filter { $0.blobs.contains { $0.digest == digest } }
        }
        if bucket != nil { await checkRevocations() }
        if known().isEmpty {
            await catchUpWithBucket()
            try await store.catchUp(within: SavedImageStore.quorumTimeout)
        } else {
            // The content of a digest cannot be stale, but the image may have been removed.
            _ = await store.currentTable(within: Self.listTimeout)
        }
        return known()
    }

    package func images(
        in repository: String, for reader: CacheScope, within limit: Duration
    ) async throws -> [SavedImage] {
        try await store.catchUp(within: limit)
        await catchUpWithBucket()
        return store.table.images(in: repository, for: reader, scopes, at: UnixTime.seconds)
    }

    package func restrictedImages(in repository: String, for reader: CacheScope) async -> [SavedImage] {
        store.table.restrictedImages(in: repository, for: reader, scopes, at: UnixTime.seconds)
    }

    package func images(below scope: CacheScope) async -> [SavedImage] {
        await waitForHoldersAfterRestart()
        await catchUpWithBucket()
        return await store.currentTable(within: Self.listTimeout).images(below: scope, at: UnixTime.seconds)
    }

    /// Waits until a node that has just restarted knows the holders of its images, or the time for that has passed.
    ///
    /// Before that, it would show images without holders, and miss the saves that only other nodes have recorded.
    private func waitForHoldersAfterRestart() async {
        guard let deadline = restartDeadline.withLock(\.self) else { return }
        while .now < deadline {
            let expected: Set<PeerID> = Set(store.table.images(below: .root, at: UnixTime.seconds).flatMap(\.holders))
            guard !expected.isSubset(of: holders.view.live) else { return }
            do { try await Task.sleep(for: Self.holderPollInterval) } catch { return }
        }
    }

    package func renew(_ image: SavedImage) async {
        let now: Int64 = UnixTime.seconds
        let ttl: Int64 = ttl(in: image.scope)
        // Unlike `lifetime`, this reads only the image's repository.
        guard !store.table.renewals(of: image, for: ttl, at: now).isEmpty else { return }
        let renewed: [SavedImageEntry] = await store.index.update { table in
            table.renewals(of: image, for: table.lifetime(in: image.scope, ttl: ttl, quota: quota, scopes), at: now)
        }
        guard !renewed.isEmpty else { return }
        // A pull does not wait for nodes that are down, which get the entries later.
        _ = try? await withTimeout(Self.listTimeout, clock: cluster.clock) { [store] in
            try await store.index.publish(renewed, alsoAt: image.holders)
        }
    }

    package func remove(_ images: [SavedImage]) async throws {
        do {
            try await store.index.publish(store.table.tombstones(for: images, at: UnixTime.seconds))
        } catch let error as QuorumError {
            throw BuildError("other nodes may still serve the removed images, because \(error)")
        }
        if !images.isEmpty, let problem = await bucket?.storeRemovals() {
            throw BuildError("the images are removed, but may come back if all nodes are lost now: \(problem)")
        }
    }
}

extension SavedImageService: SavedImageWriter {
    package func save(_ images: [SavedImage], confirm: @Sendable () async throws -> Void = {}) async throws -> [String]
    {
        var images = try images.map(prepared)
        // The new entry must supersede the tag's latest one, also if this node's clock is behind.
        try await store.catchUp(within: ReplicatedMaps.quorumTimeout)
        await catchUpWithBucket()
        _ = try evictions(toSave: images, in: store.table)
        var warnings: [String] = []
        for index in images.indices {
            let (image, view) = (images[index], holders.view)
            // The names of one image get the same holders.
            if let same = images[..<index].first(where: { $0.root == image.root }) {
                images[index].holders = same.holders
            }
            let (placed, failure) = try await holders.place(images[index], at: view.inService, isWaiting: true)
            var confirmed = placed
            // The copy may have failed on a corrupt blob, which its holder has now deleted.
            if failure != nil, placed.count == 1 {
                confirmed = try await holders.place(images[index], at: placed).holders
            }
            // A draining node is better than none.
            if confirmed.isEmpty { confirmed = try await holders.place(image, at: view.live, count: 1).holders }
            let reason = failure ?? "no node is in service"
            guard !confirmed.isEmpty else { throw BuildError("cannot save \(image.repository): \(reason)") }
            if confirmed.count < SavedImageTable.copies, failure != nil {
                warnings.append("only one node holds \(image.repository) until a copy succeeds: \(reason)")
            }
            images[index].holders = confirmed
        }
        if let revoked = images.first(where: isRevoked) {
            throw BuildError(
                "cannot save \(revoked.repository): the build has used results that `peerbuild cache revoke` has "
                    + "revoked meanwhile; run it again")
        }
        try await confirm()
        // Nothing above notices a cancelled build if the only holder is this node.
        try Task.checkCancellation()
        var previous: [SavedImage] = []
        let entries = try await store.index.update { table in
            let time = Int64(UnixTime.milliseconds)
            previous = images.flatMap { table.images(in: $0.repository, for: $0.scope, scopes, at: UnixTime.seconds) }
            return try evictions(toSave: images, in: table)
                + images.map { table.entry(saving: dated($0, in: table), by: selfID, atMilliseconds: time) }
        }
        for entry in entries {
            let image = entry.image
            guard !entry.isRemoved else {
                audit("removing", image, method: "save", by: images.first)
                continue
            }
            let old = previous.first { ($0.scope, $0.repository, $0.tag) == (image.scope, image.repository, image.tag) }
            let moved = image.tag == nil || old?.root.digest == image.root.digest ? nil : old?.root.digest
            audit(moved == nil ? "saving" : "moving", image, method: "save", by: image, replacing: moved)
        }
        if let image = entries.last?.image, case let kept = image.expires - image.created, kept < ttl(in: image.scope) {
            warnings.append("the cluster has saved too many images, so this one expires after \(kept / 3_600) hours")
        }
        let evicted: Int = entries.count(where: \.isRemoved)
        if evicted > 0 {
            warnings.append("the quota for saved images is full, so this save has removed \(evicted) older images")
        }
        do {
            try await store.index.publish(entries, alsoAt: images.flatMap(\.holders))
        } catch let error as QuorumError {
            throw BuildError("other nodes may not serve the saved image, because \(error)")
        }
        return warnings
    }

    private func evictions(toSave images: [SavedImage], in table: SavedImageTable) throws -> [SavedImageEntry] {
        do { return try table.evictions(toSave: images, quota: quota, scopes, at: UnixTime.seconds) } catch {
            throw BuildError(error.description)
        }
    }

    /// Returns the image as peers will decode it, so that all nodes have the same entry.
    private func prepared(_ image: SavedImage) throws -> SavedImage {
        var image = dated(image, in: store.table)
        if image.holders.isEmpty { image.holders = [selfID] }
        guard image.blobs.count <= SavedImageTable.blobsPerImageMax else {
            throw BuildError(
                "cannot save \(image.repository): it has \(image.blobs.count) blobs, and the maximum is "
                    + "\(SavedImageTable.blobsPerImageMax); save fewer platforms under one name")
        }
        do { return try PeerMessage.savedImageEntry(PeerMessage.savedImage(image)).image } catch {
            throw BuildError("cannot save \(image.repository): its name or one of its descriptors is too long")
        }
    }

    private func dated(_ image: SavedImage, in table: SavedImageTable) -> SavedImage {
        var image = image
        image.created = UnixTime.seconds
        image.expires = image.created + table.lifetime(in: image.scope, ttl: ttl(in: image.scope), quota: quota, scopes)
        return image
    }

    /// The configured time to live, in seconds.
    private func ttl(in scope: CacheScope) -> Int64 {
        scopes.applying(to: scope).compactMap(\.policy.savedImageTTL).reduce(settings.ttl, min).components.seconds
    }
}
