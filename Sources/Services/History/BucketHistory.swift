package import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import OCI
internal import Synchronization
internal import Tasks

/// Keeps the records of finished builds in the cache bucket, for as long as `HistoryLimits.age`.
///
/// A record has two items: its entry under its reference, and its outline under the hour in which it was completed.
package final class BucketHistory: BucketSource {
    /// A larger blob, such as a very long log, stays on the nodes.
    private static let blobBytesMax: Int64 = 8 << 20
    /// The most hours that a list covers.
    private static let hoursMax: Int64 = 14 * 24
    /// The most blobs of recently read entries that can be read.
    private static let knownBlobsMax = 65_536
    /// The seconds for which an entry is offered again, because a replica may arrive long after its build has ended.
    private static let lateSeconds: Int64 = 60
    private static let second: Int64 = 1_000_000_000

    package let bucketKind = BucketItem.Kind.build
    private let bucket: any CacheBucket
    private let store: HistoryStore
    /// Only blobs that an entry names are read, because the bucket has those of saved images too.
    private let blobs = Mutex<(sizes: BoundedCache<Digest, Int64>, last: (digest: Digest, bytes: [UInt8])?)>(
        (BoundedCache(capacity: knownBlobsMax), nil))

    init(_ bucket: any CacheBucket, store: HistoryStore) {
        self.bucket = bucket
        self.store = store
    }

    private var oldest: Int64 { UnixTime.seconds - min(store.limits.age.components.seconds, Self.hoursMax * 3_600) }

    /// The Unix second from which an entry's age counts.
    private static func time(of entry: HistoryEntry) -> Int64 { (entry.completed ?? entry.created) / second }

    private static func key(ofHour hour: Int64) -> BucketItem.Key { .init(build: "hour \(hour)") }

    private static func key(of reference: String) -> BucketItem.Key { .init(build: "reference \(reference)") }

    package func addOffers(to round: inout UploadRound) {
        let since = max(round.since - Self.lateSeconds, oldest)
        for outline in store.outlines() where !outline.isRunning && Self.time(of: outline) >= since {
            guard let entry = store.entry(of: outline.reference), !entry.isRunning else { continue }
            let (time, access) = (Self.time(of: entry), BucketItem.Access(entry.scope, .secret))
            var whole = BucketItem(Self.key(of: entry.reference), access: access, value: entry.encoded(), at: time)
            whole.contents = entry.blobs.filter { $0.size <= Self.blobBytesMax }.map { .init(.blob, $0.digest) }
            let listed = BucketItem(Self.key(ofHour: time / 3_600), access: access, value: outline.encoded(), at: time)
            var offer = UploadRound.Offer([whole], cost: 0)
            offer.blobs = store.blobs
            offer.listings = [listed]
            round.offers.append(offer)
        }
    }

    package func obsolete(among items: [BucketItem]) -> [BucketItem] {
        let (entries, oldest) = (items.map { try? HistoryEntry(decoding: $0.value) }, oldest)
        let kept = Set(HistoryMerge.merged([entries.compactMap(\.self)]).filter { Self.time(of: $0) >= oldest })
        return zip(items, entries).filter { $1.map(kept.contains) != true }.map(\.0)
    }

    private func entries(_ keys: [BucketItem.Key]) async -> [HistoryEntry] {
        guard bucket.isUsable, !keys.isEmpty else { return [] }
        let (view, oldest) = (await bucket.lookUp(keys), oldest)
        return keys.flatMap { view[$0] }.compactMap { try? HistoryEntry(decoding: $0.value) }.filter {
            Self.time(of: $0) >= oldest
        }
    }

    /// Returns the outlines of all records, including tombstones; with `isCurrent`, it first reads the index again.
    func outlines(isCurrent: Bool) async -> [HistoryEntry] {
        if isCurrent { await bucket.catchUp() }
        // The clock of another node may be ahead.
        return await entries((oldest / 3_600...UnixTime.seconds / 3_600 + 1).map(Self.key(ofHour:)))
    }

    func entries(of references: [String]) async -> [HistoryEntry] {
        let found = HistoryMerge.merged([await entries(references.map(Self.key(of:)))])
        blobs.withLock { blobs in
            for blob in found.flatMap(\.blobs) where blob.size <= Self.blobBytesMax {
                blobs.sizes[blob.digest] = blob.size
            }
        }
        return found
    }

    /// Returns a verified blob of an entry that was read recently; nil if it is unavailable.
    func contents(of blob: Digest) async -> [UInt8]? {
        let (size, last) = blobs.withLock { ($0.sizes[blob], $0.last) }
        guard let size else { return nil }
        if let last, last.digest == blob { return last.bytes }
        var bytes: [UInt8] = []
        try? await bucket.read(blob: blob) { piece in
            bytes += piece
            if bytes.count > size { throw CodecError.trailingBytes }
        }
        guard Digest.of(bytes) == blob else { return nil }
        blobs.withLock { $0.last = (blob, bytes) }
        return bytes
    }
}
