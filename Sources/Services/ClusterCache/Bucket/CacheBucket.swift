package import Cluster
package import ClusterModel
package import ContentStore
package import LayerTransfer
package import OCI
internal import Snapshots
internal import Tasks
package import Transfer

/// The cache bucket as the other services use it: the holder that is asked last, in the target `Bucket`.
///
/// Only the `async` methods make requests. See docs/dev/decisions/026-cache-bucket.md.
package protocol CacheBucket: AnyObject, Sendable {
    /// Whether the bucket responds, and its removals were read recently enough to use anything from it.
    var isUsable: Bool { get }
    var isReadOnly: Bool { get }
    /// Whether the last upload of a drain has left nothing behind.
    var hasDrained: Bool { get }
    /// Returns the items of some keys, without layers and blobs that are damaged.
    ///
    /// It reads parts of the index's tables only while the bucket is usable; a failure makes it unusable.
    func lookUp(_ keys: [BucketItem.Key]) async -> BucketView
    /// Returns those items whose layers and blobs the bucket has; it errs like `mayContain`, and a download then fails.
    func complete(_ items: [BucketItem]) async -> [BucketItem]
    /// Whether the bucket has a complete item of a key, without a request; a large index errs towards true in 2 % of cases.
    func mayContain(_ key: BucketItem.Key) -> Bool
    /// Records the use of an item with the next upload, or adds an export, which gets the readers of its layer.
    func use(_ item: BucketItem)

    /// Reads the index again, because another node seems to know more; it waits for a few seconds at most.
    func catchUp() async
    /// Stores the entries of the replicated maps that the bucket lacks; returns why they are not durable yet.
    func storeRemovals() async -> String?
    /// Returns the verified manifest of a layer, or throws `LayersUnavailable`.
    func manifest(of layer: Digest) async throws -> LayerManifest
    /// Stores a layer or a part of it, once for the cluster: if a peer has downloaded it, `pull` gets it from there.
    ///
    /// - Throws: `LayersUnavailable`, `SnapshotError`, `CancellationError`.
    func fetch(
        _ layer: Digest, part: LayerManifest?, observer: PullObserver, orPull pull: (PeerID) async throws -> Void
    ) async throws
    /// Passes the bytes of a blob to `sink` in order; the caller verifies them.
    func read(blob: Digest, to sink: ([UInt8]) throws -> Void) async throws
}

/// A service that keeps one kind of item in the bucket.
package protocol BucketSource: Sendable {
    var bucketKind: BucketItem.Kind { get }
    /// Offers what this node has made or used since `round.since`; what the bucket has is not uploaded again.
    func addOffers(to round: inout UploadRound) async throws
    /// Returns those complete items of one key, which are sorted oldest first, that nothing will use again.
    func obsolete(among items: [BucketItem]) -> [BucketItem]
    /// Follows a garbage collection, in which `obsolete` has seen all items; the configured age ends at that Unix second.
    func collected(unusedSince: Int64) async
}

extension BucketSource {
    package func collected(unusedSince: Int64) async {}
}

/// What the sources of a node offer for one upload.
package struct UploadRound: Sendable {
    /// Items that become visible together, after their contents.
    package struct Offer: Sendable {
        package var items: [BucketItem]
        /// The seconds that it would take to make them again; the highest cost goes first.
        package var cost: Double
        /// A layer in the bucket that has most of the same chunks, and whose packs the items' readers may read.
        package var base: Digest?
        /// The store that has the items' blobs, unless it is the node's main one.
        package var blobs: ContentStore?
        /// Are written with the items, but never looked up, because their keys have many items.
        package var listings: [BucketItem] = []

        package init(_ items: [BucketItem], cost: Double, base: Digest? = nil) {
            self.items = items
            self.cost = cost
            self.base = base
        }
    }

    package let bucket: any CacheBucket
    /// A Unix time in seconds.
    package let since: Int64
    package let isDrain: Bool
    /// Lasts until the end of the upload.
    package let pins: LayerPins
    package var offers: [Offer] = []
    /// The number of things that can only be offered later.
    package var postponed = 0
    /// Whether the node has something of value that the bucket cannot get.
    package var isPartial = false
    /// The Unix second at which the bucket was found to have lost removals, which may cover any earlier result.
    package var removalsLost: Int64 = 0

    package init(bucket: any CacheBucket, since: Int64, isDrain: Bool, pins: LayerPins) {
        self.bucket = bucket
        self.since = since
        self.isDrain = isDrain
        self.pins = pins
    }
}

extension DrainReplicator {
    /// Returns a replicator that does nothing once the bucket has all of the node's data, and `condition` holds.
    ///
    /// What no peer accepts is then no loss either way. Peers refuse if they drain too, which this node may not know yet.
    package func unless(
        drainedTo bucket: (any CacheBucket)?, and condition: @escaping @Sendable () -> Bool = { true }
    ) -> any DrainReplicator {
        SkippableReplicator(base: self, bucket: bucket, condition: condition)
    }
}

private struct SkippableReplicator: DrainReplicator {
    let base: any DrainReplicator
    let bucket: (any CacheBucket)?
    let condition: @Sendable () -> Bool

    func replicateForDrain() async { if bucket?.hasDrained != true || !condition() { await base.replicateForDrain() } }

    var remainder: DrainRemainder {
        get async { bucket?.hasDrained == true ? DrainRemainder(0, "") : await base.remainder }
    }
}
