internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import Synchronization
internal import Tasks

/// Keeps the summaries in the cache bucket, for a pool that has lost all its disks.
///
/// The object `DAY.SUM` has all summaries of a day, and is named after the sum of their versions. A node replaces an
/// object only with one that includes it, so nodes that write at once lose nothing.
final class BucketSummaries: Sendable {
    private let folder: any BucketFolder
    /// The node's sums after its last exchange; nil before the first.
    private let exchanged: Mutex<[Int64: Int64]?> = Mutex(nil)

    init(_ folder: any BucketFolder) { self.folder = folder }

    var hasRead: Bool { exchanged.withLock { $0 != nil } }

    /// Merges the bucket's summaries with the node's, unless those are unchanged since the last call.
    func exchange(with node: SummaryReplication) async throws {
        guard folder.isUsable, !(folder.isReadOnly && hasRead) else { return }
        let before: [Int64: Int64] = try await node.using { try $0.days() }
        guard exchanged.withLock({ $0 }) != before else { return }
        let listed: [String: Int64] = try await folder.list()
        var isComplete: Bool = true
        for name in Set(listed.keys).subtracting(before.map(Self.name)).sorted(by: >) {
            let bytes: [UInt8]? = try await folder.read(name, bytes: listed[name] ?? 0)
            // Another node may have replaced it with an object that the list lacks.
            isComplete = isComplete && bytes != nil
            try await node.using { try $0.add(Self.entries(in: bytes ?? []), at: UnixTime.now()) }
        }
        let days: [Int64: Int64] = try await node.using { store in
            try store.expire(at: UnixTime.now())
            return try store.days()
        }
        if !folder.isReadOnly {
            let kept: Set<String> = try await write(days, of: node, unlessIn: Set(listed.keys))
            try await folder.delete(listed.keys.filter { !kept.contains($0) })
        }
        exchanged.withLock { $0 = isComplete || folder.isReadOnly ? days : nil }
    }

    /// Adds the node's new summaries without reading any, so that a short-lived node stops quickly.
    func publish(from node: SummaryReplication) async throws {
        guard folder.isUsable, !folder.isReadOnly else { return }
        let known: [Int64: Int64] = exchanged.withLock { $0 } ?? [:]
        let changed: [Int64: Int64] = try await node.using { try $0.days() }.filter { known[$0.key] != $0.value }
        if !changed.isEmpty { _ = try await write(changed, of: node, unlessIn: Set(folder.list().keys)) }
    }

    /// Returns the names of the objects that have these days.
    private func write(
        _ days: [Int64: Int64], of node: SummaryReplication, unlessIn listed: Set<String>
    ) async throws -> Set<String> {
        var kept: Set<String> = []
        for (day, sum) in days {
            guard !listed.contains(Self.name(day, sum)) else {
                kept.insert(Self.name(day, sum))
                continue
            }
            // A build may have ended since the sums were read.
            let (name, bytes): (String, [UInt8]) = try await node.using { store in
                let entries: [HistoryEntry] = try store.entries(in: store.versions(ofDay: day).keys.sorted())
                var writer: ByteWriter = ByteWriter()
                for entry in entries { writer.appendBlock(entry.encoded()) }
                return (Self.name(day, entries.reduce(0) { $0 &+ SummaryStore.version(of: $1) }), writer.bytes)
            }
            try await folder.write(bytes, to: name)
            kept.insert(name)
        }
        return kept
    }

    private static func name(_ day: Int64, _ sum: Int64) -> String { "\(day).\(String(sum, radix: 16))" }

    private static func entries(in bytes: [UInt8]) throws -> [HistoryEntry] {
        var (reader, entries): (ByteReader, [HistoryEntry]) = (ByteReader(bytes), [])
        while reader.remaining > 0 {
            entries.append(try HistoryEntry(decoding: reader.readBlock("summary", limit: reader.remaining)))
        }
        return entries
    }
}
