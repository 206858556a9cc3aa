package import Interfaces

/// How long records of builds are kept.
///
/// A record goes when it is older than `age` and not among the newest `count`; pinned ones stay. What a node keeps has bounds
/// besides, for bursts of builds: then the oldest go first.
package struct HistoryLimits: Sendable, Hashable {
    /// Entries in a node, with copies for others and notes of deletion.
    package static let entriesMax = 5_000
    /// Pinned entries in a node: nothing pushes them out.
    package static let pinnedMax = 1_000
    /// Bytes of all documents, which a node has in memory.
    package static let documentBytesMax = 64 << 20
    /// Bytes of all blobs on disk.
    package static let blobBytesMax: Int64 = 2 << 30
    /// How long the word of a deletion is kept for nodes that were away: a week, in nanoseconds.
    package static let deletionAge: Int64 = 7 * 86_400 * 1_000_000_000
    /// Two days and fifty builds, as BuildKit has it.
    package static let standard = HistoryLimits(age: .seconds(48 * 3_600), count: 50)

    package var age: Duration
    package var count: Int

    package init(age: Duration, count: Int) {
        self.age = age
        self.count = count
    }

    /// The references of what is to go at `now`, in nanoseconds since 1970.
    package func expired(of entries: some Sequence<HistoryEntry>, at now: Int64) -> [String] {
        let newestFirst = entries.sorted { ($0.created, $0.reference) > ($1.created, $1.reference) }
        let nanoseconds = age.components.seconds.multipliedReportingOverflow(by: 1_000_000_000)
        let oldest = nanoseconds.overflow ? Int64.min : now.subtractingReportingOverflow(nanoseconds.partialValue).0
        var (records, kept, documentBytes, blobBytes) = (0, 0, 0, Int64(0))
        var expired: [String] = []
        for entry in newestFirst {
            // Pinned ones take no room from others.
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
