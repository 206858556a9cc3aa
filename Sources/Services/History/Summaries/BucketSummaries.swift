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
    /// The sizes of the objects that the last exchange could not read.
    private let failed: Mutex<[String: Int64]> = Mutex([:])

    init(_ folder: any BucketFolder) { self.folder = folder }

    var hasRead: Bool { exchanged.withLock { $0 != nil } }

    /// Merges the bucket's summaries with the node's, unless those are unchanged since the last call.
    ///
    /// Without `allDays`, it reads only the days that have changed, so that a short-lived node stops quickly.
    func exchange(with node: SummaryReplication, allDays: Bool = true) async throws {
        guard folder.isUsable, !folder.isReadOnly || allDays && !hasRead else { return }
        let before: [Int64: Int64] = try await node.using { try $0.days() }
        let known: [Int64: Int64]? = exchanged.withLock { $0 }
        guard before != known, allDays || known != nil || !before.isEmpty else { return }
        func isWanted(_ day: Int64) -> Bool { allDays || before[day] != known?[day] }
        let listed: [String: Int64] = try await folder.list()
        let first: Int64 = SummaryStore.oldest(at: UnixTime.now()) / BuildMeasurements.millisecondsPerDay
        var replaced: Set<String> = Set(listed.keys.filter { Self.day(of: $0) < first })
        let wanted: Set<String> = Set(listed.keys.filter { isWanted(Self.day(of: $0)) }).subtracting(replaced)
        let lacking: Set<String> = wanted.subtracting(before.map(Self.name))
        let unread: [String: Int64] = try await merge(listed.filter { lacking.contains($0.key) }, into: node)
        replaced.formUnion(wanted.subtracting(unread.keys))
        let days: [Int64: Int64] = try await node.using { store in
            try store.expire(at: UnixTime.now())
            return try store.days()
        }
        if !folder.isReadOnly {
            let kept: Set<String> = try await write(days.filter { isWanted($0.key) }, of: node, unlessIn: wanted)
            try await folder.delete(Array(replaced.subtracting(kept)))
        }
        if allDays { exchanged.withLock { $0 = unread.isEmpty ? days : nil } }
    }

    /// Adds objects to the node's summaries, newest first, and returns those that must be tried again.
    ///
    /// Another node may have replaced an object since the list, so it counts as damaged only when it fails twice.
    private func merge(_ objects: [String: Int64], into node: SummaryReplication) async throws -> [String: Int64] {
        var unread: [String: Int64] = [:]
        for (name, size) in objects.sorted(by: >) {
            if let bytes = try await folder.read(name, bytes: size) {
                try await node.using { try $0.add(Self.entries(in: bytes), at: UnixTime.now()) }
            } else {
                unread[name] = size
            }
        }
        try Task.checkCancellation()
        let earlier: [String: Int64] = failed.withLock { Swift.exchange(&$0, with: unread) }
        return unread.filter { earlier[$0.key] != $0.value }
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

    private static func day(of name: String) -> Int64 { Int64(name.prefix { $0 != "." }) ?? 0 }

    private static func entries(in bytes: [UInt8]) throws -> [HistoryEntry] {
        var (reader, entries): (ByteReader, [HistoryEntry]) = (ByteReader(bytes), [])
        while reader.remaining > 0 {
            entries.append(try HistoryEntry(decoding: reader.readBlock("summary", limit: reader.remaining)))
        }
        return entries
    }
}
