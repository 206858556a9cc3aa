package import Interfaces

/// The retention policy of build records.
///
/// A record expires when it is older than `age` and not among the newest `count`; pinned records never expire. A node
/// also has hard limits for bursts of builds, and drops the oldest records first.
package struct HistoryLimits: Sendable, Hashable {
    /// The maximum number of entries per node, including replicas and tombstones.
    package static let entriesMax = 5_000
    /// The maximum number of pinned entries per node; they are never evicted.
    package static let pinnedMax = 1_000
    /// The maximum size of all documents, which are kept in memory.
    package static let documentBytesMax = 64 << 20
    /// The maximum size of all blobs on disk.
    package static let blobBytesMax: Int64 = 2 << 30
    /// The time for which a tombstone is kept for nodes that were offline: a week, in nanoseconds.
    package static let deletionAge: Int64 = 7 * 86_400 * 1_000_000_000
    /// Two days and fifty builds, as in BuildKit.
    package static let standard = HistoryLimits(age: .seconds(48 * 3_600), count: 50)

    package var age: Duration
    package var count: Int

    package init(age: Duration, count: Int) {
        self.age = age
        self.count = count
    }

    /// Returns the references that have expired at `now`, in nanoseconds since 1970.
    package func expired(of entries: some Sequence<HistoryEntry>, at now: Int64) -> [String] {
        let newestFirst = entries.sorted { ($0.created, $0.reference) > ($1.created, $1.reference) }
        let nanoseconds = age.components.seconds.multipliedReportingOverflow(by: 1_000_000_000)
        let oldest = nanoseconds.overflow ? Int64.min : now.subtractingReportingOverflow(nanoseconds.partialValue).0
        var (records, kept, documentBytes, blobBytes) = (0, 0, 0, Int64(0))
        var expired: [String] = []
        for entry in newestFirst {
            // Pinned records do not count against `count`.
            if !entry.isDeleted, !entry.isPinned { records += 1 }
            let isOld =
                entry.isDeleted
                ? entry.created < now - Self.deletionAge
                : records > count && (entry.completed ?? now) < oldest
            let bytes = entry.blobs.reduce(Int64(0)) { $0.addingReportingOverflow($1.size).partialValue }
            let isFull =
                kept >= Self.entriesMax || documentBytes + entry.document.count > Self.documentBytesMax
                || blobBytes.addingReportingOverflow(bytes).partialValue > Self.blobBytesMax
            if !entry.isPinned, isOld || isFull {
                expired.append(entry.reference)
            } else {
                kept += 1
                documentBytes += entry.document.count
                blobBytes = blobBytes.addingReportingOverflow(bytes).partialValue
            }
        }
        return expired
    }
}
