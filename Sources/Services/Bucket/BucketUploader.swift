internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks

/// Uploads what the node's services offer.
///
/// It has no queue: each round asks for all that was used since the start of the last complete one.
final class BucketUploader: Sendable {
    /// The contents and bytes after which the index is written, so that a killed node loses little.
    private static let batchContentsMax = 32
    private static let batchBytesMax: Int64 = 256 << 20
    /// Smaller contents are uploaded together, because their time is spent on round trips.
    private static let smallBytesMax: Int64 = 4 << 20
    /// The seconds between the time of a record and its transaction, at most.
    private static let overlapSeconds: Int64 = 5

    private let client: BucketClient
    private let sources: [any BucketSource]
    private let stores: NodeStores
    private let integrity: StoreIntegrity
    private let lock = KeyedLock<NoKey>()
    /// The uploaded contents that no index file names yet; they outlast a failure of their batch.
    private let unpublished = Mutex<[BucketItem.Key: BucketItem]>([:])
    private let since = Atomic<Int64>(0)
    /// The number of results, cache mounts and saved images that the bucket lacks.
    let backlog = Atomic(0)
    /// `UploadRound.isPartial` of the last drain.
    let wasPartial = Atomic(false)

    init(_ client: BucketClient, sources: [any BucketSource], stores: NodeStores, integrity: StoreIntegrity) {
        self.client = client
        self.sources = sources
        self.stores = stores
        self.integrity = integrity
    }

    /// Runs one round; returns false if something has to wait for a running step or for another node's upload.
    ///
    /// A drain offers all that has not expired. With `onlyCounts`, the round only updates the backlog.
    @discardableResult
    func upload(isDrain: Bool = false, onlyCounts: Bool = false) async throws -> Bool {
        try await lock.withLock {
            let (start, pins) = (UnixTime.seconds, LayerPins(stores.snapshots))
            defer { pins.release() }
            unpublished.withLock { $0 = $0.filter { $1.created > start - BucketCollector.orphanSeconds / 2 } }
            let oldest = max(
                start - client.settings.ageMax.components.seconds, isDrain ? 0 : since.load(ordering: .relaxed))
            var round = UploadRound(bucket: client, since: oldest, isDrain: isDrain, pins: pins)
            round.removalsLost = client.index.current.lost.values.max() ?? 0
            for source in sources { try await source.addOffers(to: &round) }
            let known = try await view(of: round.offers.flatMap(\.items), readsTables: !onlyCounts)
            var (rest, left) = (due(round.offers, in: known).sorted { $0.cost > $1.cost }[...], round.postponed)
            var written = BucketView()
            func count() {
                backlog.store(
                    left + rest.count { ![.profile, .build].contains($0.items.first?.key.kind) }, ordering: .relaxed)
            }
            count()
            guard !onlyCounts else { return false }
            var budget = client.settings.bytesMax
            while !rest.isEmpty || client.state.withLock({ !$0.queued.isEmpty }) {
                var (batch, contents) = ([UploadRound.Offer](), [BucketItem.Key: Content]())
                while contents.count < Self.batchContentsMax,
                    contents.values.reduce(0, { $0 + $1.bytes }) < Self.batchBytesMax, let offer = rest.popFirst()
                {
                    // What exceeds the bucket's limit would only displace the rest of the round.
                    guard
                        let new = missingContents(of: offer, in: [known, written])?.filter({ contents[$0.key] == nil }),
                        case let bytes = new.values.reduce(0, { $0 + $1.bytes }), bytes <= budget
                    else {
                        round.isPartial = true
                        continue
                    }
                    budget -= bytes
                    contents.merge(new) { $1 }
                    batch.append(offer)
                }
                try await upload(batch, contents, isLast: rest.isEmpty)
                let after = try await view(of: batch.flatMap(\.items))
                for item in contents.keys.flatMap({ after[$0] }) { written.insert(item) }
                left += due(batch, in: after).count
                count()
                if rest.isEmpty { break }
            }
            if isDrain { wasPartial.store(round.isPartial, ordering: .relaxed) }
            if left == 0 { since.store(start - Self.overlapSeconds, ordering: .relaxed) }
            return left == 0
        }
    }

    /// Returns what the bucket has of some items and of their contents.
    private func view(of items: [BucketItem], readsTables: Bool = true) async throws -> BucketView {
        try await client.view(of: items.flatMap { [$0.key] + $0.contents }, readsTables: readsTables)
    }

    private func due(_ offers: [UploadRound.Offer], in view: BucketView) -> [UploadRound.Offer] {
        offers.filter { !$0.items.allSatisfy { view.has($0, slack: client.settings.useResolution) } }
    }

    private struct Content {
        let bytes: Int64
        let access: BucketItem.Access
        let base: Digest?
        let blobs: ContentStore
    }

    /// Returns nil if this node has lost one of them.
    private func missingContents(of offer: UploadRound.Offer, in views: [BucketView]) -> [BucketItem.Key: Content]? {
        var missing: [BucketItem.Key: Content] = [:]
        let blobs = offer.blobs ?? stores.blobs
        for item in offer.items {
            for key in item.contents where !views.contains(where: { $0.contains(key) }) {
                let size =
                    key.kind == .layer ? try? stores.snapshots.bytes(of: key.name) : try? blobs.size(of: key.name)
                guard let size else { return nil }
                missing[key] = Content(bytes: size, access: item.access, base: offer.base, blobs: blobs)
            }
        }
        return missing
    }

    /// Uploads the contents that no other node is uploading, and then writes the items whose contents are complete.
    private func upload(_ offers: [UploadRound.Offer], _ contents: [BucketItem.Key: Content], isLast: Bool) async throws
    {
        let claims = await contents.concurrentMap(limit: Self.batchContentsMax) { [client] key, content in
            await client.tryClaim("upload \(key.kind) \(key.name)").map { (key: key, content: content, claim: $0) }
        }.compactMap(\.self)
        var failure: (any Error)?
        do {
            // The last holders of these claims have written their files by now.
            try await client.refresh()
            let stored = try await client.view(of: claims.map(\.key))
            try await client.reporting(to: \.writeFailure) {
                for isSmall in [true, false] {
                    let missing = claims.filter { claim in
                        (claim.content.bytes <= Self.smallBytesMax) == isSmall && !stored.contains(claim.key)
                            && unpublished.withLock { $0[claim.key] == nil }
                    }
                    _ = try await missing.concurrentMap(limit: isSmall ? ObjectStore.readsMax : 1) { claim in
                        let item = try await self.upload(claim.key, claim.content)
                        self.unpublished.withLock { $0[claim.key] = item }
                    }
                }
                try await client.index.storeRemovals()
                try await publish(offers, isLast: isLast)
            }
        } catch { failure = error }
        for held in claims { await held.claim.release() }
        if let failure { throw failure }
    }

    /// Returns nil if the content was evicted or is corrupt, or if its base is damaged.
    private func upload(_ key: BucketItem.Key, _ content: Content) async throws -> BucketItem? {
        let pins = LayerPins(stores.snapshots)
        defer { pins.release() }
        let baseKey = content.base.map { BucketItem.Key(.layer, $0) }
        let packs: [Pack]
        do {
            if key.kind == .blob {
                guard try await content.blobs.hasIntact(key.name) else { return nil }
                packs = [try await client.packs.upload(blob: content.blobs.reader(of: key.name))]
            } else {
                guard pins.hold([key.name]) else { return nil }
                // The item gives its readers the keys of the base's packs.
                let bases = try await client.view(of: baseKey.map { [$0] } ?? []).items.values.joined()
                let base = bases.filter { $0.access.isImplied(by: content.access) }.last?.packs
                packs = try await client.packs.upload(layer: key.name, base: base ?? [])
            }
        } catch let damage as PackStore.Damage {
            await client.report(damage, of: baseKey ?? key)
            return nil
        } catch is SnapshotError {
            _ = try await integrity.verify([key.name])
            return nil
        }
        return BucketItem(key, access: content.access, value: Pack.encode(packs), at: UnixTime.seconds)
    }

    private func publish(_ offers: [UploadRound.Offer], isLast: Bool) async throws {
        // Exports wait for their layers.
        let queued = client.state.withLock(\.queued).filter { isLast || $1.key.kind == .lostPack }
        // The file must not claim to know of removals that are newer than the view.
        let index = client.index.current
        var (view, items) = (try await view(of: offers.flatMap(\.items) + queued.values), [BucketItem.ID: BucketItem]())
        func add(_ item: BucketItem) {
            view.insert(item)
            items[item.id] = item
        }
        for item in unpublished.withLock(\.values) { add(item) }
        var groups = offers.map(\.items)
        for var item in queued.values {
            guard item.key.kind == .export || item.key.kind == .lostPack else {
                // A use must not bring back what a collection or a loss of removals has dropped.
                if view.has(item, slack: .max) { groups.append([item]) }
                continue
            }
            let readers = item.contents.flatMap { view[$0] }.map(\.access)
            item.access = readers.min { $0.level.rawValue < $1.level.rawValue } ?? item.access
            item.contents = []
            if let known = view[item.key].first(where: { $0.version == item.version }) { item.access = known.access }
            groups.append([item])
        }
        for group in groups where group.allSatisfy(view.isComplete) {
            for item in group where !view.has(item, slack: client.settings.useResolution) {
                // This gives the item's readers the keys of the packs, and keeps those from a collection in progress.
                for var content in item.contents.compactMap({ view[$0].first }) {
                    content.access = item.access
                    add(content)
                }
                add(item)
            }
        }
        for offer in offers where offer.items.contains(where: { items[$0.id] != nil }) {
            for item in offer.listings { items[item.id] = item }
        }
        if !items.isEmpty { try await client.index.write(Array(items.values), from: index) }
        unpublished.withLock { $0 = [:] }
        client.state.withLock { $0.queued = $0.queued.filter { queued[$0.key] == nil } }
    }
}
