internal import CacheMap
package import CacheRecords
internal import Cluster
internal import ClusterModel
package import OCI
package import Solver
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Chooses the cache records of this node that are worth a place in the bucket.
package final class BucketRecords: BucketSource {
    /// A result stays out if its steps make its layers faster than this, at which a download would be no gain.
    private static let bytesPerSecond = 200e6
    /// Up to this size it is stored anyway, because a step that runs again makes all later ones run too.
    private static let smallBytesMax: Int64 = 64 << 20
    /// The most records of one round, which has them all in memory.
    private static let recordsMax = 20_000
    private static let aliasesMax = 4

    package let bucketKind = BucketItem.Kind.record
    private let store: RecordStore
    private let records: RecordIndex
    /// The latest horizon that spares all valid records which the running garbage collection has seen.
    private let horizon = Mutex(Int64.max)

    package init(store: RecordStore, records: RecordIndex) {
        self.store = store
        self.records = records
    }

    package func addOffers(to round: inout UploadRound) async throws {
        let (since, lost) = (round.since, round.removalsLost)
        let used = try await BlockingThread.run { try self.used(since: since) }
        let safe = used.filter {
            !$0.lineage.runs.contains { $0.id > Lineage.Run.remote && $0.id / 1_000_000_000 < lost }
        }
        if used.count >= Self.recordsMax || safe.count < used.count { round.isPartial = true }
        let view = await round.bucket.lookUp(
            safe.flatMap { [.init(.record, $0.key.digest)] + $0.outputs.layers.map { .init(.layer, $0.id) } })
        round.offers += try await BlockingThread.run {
            try Self.worthStoring(safe, isStored: { view.contains(.init(.layer, $0)) }).map {
                UploadRound.Offer(try self.items(of: $0, in: view), cost: $0.cost)
            }
        }
    }

    package func obsolete(among items: [BucketItem]) -> [BucketItem] {
        items.filter { item in
            guard let record = FoundRecord(item), records.isValid(record, in: record.scope) else { return true }
            let spared = min(record.result.lineage.latestHorizon, record.reads.latestHorizon)
            horizon.withLock { $0 = min($0, spared) }
            return false
        }
    }

    /// Replaces the invalidations that are older than the configured age, and than all results, with a horizon.
    package func collected(unusedSince: Int64) async {
        let spared = horizon.withLock { exchange(&$0, with: .max) }
        await records.invalidations.forget(through: min(spared, max(0, unusedSince) * 1_000_000_000))
    }

    /// Returns the valid records that were used since a time, and those that they were built on.
    private func used(since: Int64) throws -> [CacheRecord] {
        var (found, seen) = ([CacheRecord](), Set<CacheKey>())
        for key in try store.keys(usedSince: since, atMost: Self.recordsMax) where !seen.contains(key) {
            guard let last = try store.record(for: key), !last.isBuildSpecific else { continue }
            let ancestors = last.lineage.runs.flatMap { last.scope.readable.map($0.key.scoped) }
            for key in [key] + ancestors where seen.insert(key).inserted && records.localOrKeyOnly(key) != nil {
                guard var record = try store.record(for: key), record.key == key else { continue }
                record.lastUsed = last.lastUsed
                found.append(record)
            }
        }
        return found
    }

    /// Returns the records whose new layers take longer to make than to download, and those that need no others.
    static func worthStoring(_ records: [CacheRecord], isStored: (Digest) -> Bool) -> [CacheRecord] {
        let costs = Dictionary(
            records.compactMap { record in record.outputs.layers.last.map { ($0.id, record.cost) } },
            uniquingKeysWith: max)
        var chosen: Set<Digest> = []
        return records.sorted { $0.cost > $1.cost }.filter { record in
            let new = record.outputs.layers.filter { !chosen.contains($0.id) && !isStored($0.id) }
            let seconds = max(record.cost, new.reduce(0) { $0 + costs[$1.id, default: 0] })
            guard new.totalBytes <= smallBytesMax || Double(new.totalBytes) <= seconds * bytesPerSecond else {
                return false
            }
            chosen.formUnion(new.map(\.id))
            return true
        }
    }

    private func items(of record: CacheRecord, in view: BucketView) throws -> [BucketItem] {
        var found = FoundRecord(record, holders: [])
        let version = found.bucketVersion
        // A record does not name the private sources of its graph, so only its executor knows that there were none.
        let access =
            record.sourceMark.map { BucketItem.Access(record.scope, mark: $0.union(record.lineage.accessMark)) }
            ?? view[.init(.record, record.key.digest)].filter { $0.version == version }.map(\.access).min {
                $0.level.rawValue < $1.level.rawValue
            }
            ?? .init(record.scope, .secret)
        // Each commit may add an alias for its build context. Those of other stages come first, because they save steps.
        let aliases = try store.aliasesWithReads(of: record.key)
            .filter { records.invalidations.table.isValid($0.reads, in: record.scope) }
            .sorted { $0.reads.runs.count > $1.reads.runs.count }
        return try ([(record.key, Lineage())] + aliases.prefix(Self.aliasesMax)).map { key, reads in
            found.reads = reads
            var item = BucketItem(
                .init(.record, key.digest),
                version: reads.isEmpty ? version : Digest.of(version.bytes + reads.encoded),
                access: access, value: try PeerMessage.record(found).serializedBytes(), at: record.created)
            item.contents = record.outputs.layers.map { .init(.layer, $0.id) }
            item.lastUsed = record.lastUsed
            return item
        }
    }
}

extension FoundRecord {
    /// Decodes an item of the kind `record`.
    package init?(_ item: BucketItem) {
        guard let record = try? PeerMessage.record(Peerbuild_Peer_V1_Record(serializedBytes: item.value)) else {
            return nil
        }
        self = record
        result.holders = [.bucket]
    }

    /// Identifies this result among all of its key.
    package var bucketVersion: Digest {
        Digest.of(scopedKey.digest.bytes + result.outputs.flatMap { $0?.id.bytes ?? [0] } + result.lineage.encoded)
    }
}
