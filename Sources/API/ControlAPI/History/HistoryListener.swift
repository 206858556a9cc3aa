internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// Tracks which history events one client has received, to find those that are new to it.
struct HistoryListener {
    private struct SentState: Hashable {
        var created: Int64
        var isCompleted: Bool
        var generation: Int32
    }

    /// The most attempts to read a record that no node serves.
    static let missesMax = 12

    let isActiveOnly: Bool
    private var sent: [String: SentState] = [:]
    /// The failed reads, by reference.
    private var misses: [String: Int] = [:]

    init(isActiveOnly: Bool) { self.isActiveOnly = isActiveOnly }

    /// Returns the initial builds: running ones first, or all of them newest first.
    mutating func first(_ outlines: [HistoryEntry], newestFirst: Bool) -> [HistoryEntry] {
        let known = outlines.filter { !$0.isDeleted }
        for outline in known { observe(outline) }
        let wanted = known.filter(isWanted)
        guard !newestFirst else { return wanted.reversed() }
        return wanted.filter { $0.completed == nil } + wanted.filter { $0.completed != nil }
    }

    /// Returns the builds that have started, ended, changed or been deleted since the last call.
    mutating func next(_ outlines: [HistoryEntry]) -> [HistoryEntry] {
        outlines.filter { outline in
            if outline.isDeleted {
                misses[outline.reference] = nil
                return sent.removeValue(forKey: outline.reference) != nil
            }
            return observe(outline) && isWanted(outline)
        }
    }

    /// Marks builds that could not be sent, so that `next` returns them again, up to `missesMax` times.
    mutating func missed(_ references: [String]) {
        for reference in references {
            misses[reference, default: 0] += 1
            guard misses[reference, default: 0] < Self.missesMax else { continue }
            // They stay tracked, because the client may know them and must learn of their deletion.
            sent[reference]?.generation = -1
        }
    }

    private func isWanted(_ outline: HistoryEntry) -> Bool { outline.completed == nil || !isActiveOnly }

    /// Returns whether the build is new or has changed.
    @discardableResult
    private mutating func observe(_ outline: HistoryEntry) -> Bool {
        let state = SentState(
            created: outline.created, isCompleted: outline.completed != nil, generation: outline.generation)
        return sent.updateValue(state, forKey: outline.reference) != state
    }
}

/// Converts between history entries and BuildKit's records.
enum HistoryRecord {
    /// The keys in a record's `exporterResponse` for the build's scope and its client's verified name.
    static let (scopeKey, identityKey) = ("peerbuild.scope", "peerbuild.identity")
    /// The key for the result of `BuildName`.
    static let nameKey = "peerbuild.name"
    static let ownerKeys = [scopeKey, identityKey, nameKey]
    /// The start of all keys that the node writes, and that a result's metadata therefore cannot set.
    static let ownKeyPrefix = "peerbuild."

    /// Returns the event for a build; nil if the filter excludes it.
    static func event(_ entry: HistoryEntry, _ filter: HistoryFilter) -> Moby_Buildkit_V1_BuildHistoryEvent? {
        if entry.isDeleted {
            return .with {
                $0.type = .deleted
                $0.record.ref = entry.reference
            }
        }
        guard let record = message(entry), filter.matches(record) else { return nil }
        return .with {
            $0.type = entry.completed == nil ? .started : .complete
            $0.record = record
        }
    }

    /// Decodes the record and applies later changes, such as pinning; nil if the document is invalid.
    static func message(_ entry: HistoryEntry) -> Moby_Buildkit_V1_BuildHistoryRecord? {
        guard var record = try? Moby_Buildkit_V1_BuildHistoryRecord(serializedBytes: entry.document) else { return nil }
        // They have the summary.
        record.unknownFields = UnknownStorage()
        record.ref = entry.reference
        record.pinned = entry.isPinned
        record.generation = entry.generation
        return record
    }

    /// Encodes a record so that it fits into an entry.
    ///
    /// If it is too large, the exporter response is dropped first, because the image has it too, then the longest
    /// options, and last the names of the frontend and exporters. A build without a record could not be cancelled.
    static func document(_ record: Moby_Buildkit_V1_BuildHistoryRecord) throws -> [UInt8] {
        var record = record
        var bytes: [UInt8] = try record.serializedBytes()
        if bytes.count > HistoryEntry.documentBytesMax {
            record.exporterResponse = record.exporterResponse.filter { ownerKeys.contains($0.key) }
            bytes = try record.serializedBytes()
        }
        if bytes.count > HistoryEntry.documentBytesMax {
            var excess = bytes.count - HistoryEntry.documentBytesMax
            let sizes = record.frontendAttrs.map { (bytes: $0.key.utf8.count + $0.value.utf8.count, name: $0.key) }
            for option in sizes.sorted(by: >) where excess > 0 {
                record.frontendAttrs[option.name] = nil
                excess -= option.bytes
            }
            bytes = try record.serializedBytes()
        }
        if bytes.count > HistoryEntry.documentBytesMax {
            record.frontend = ""
            record.exporters = []
            bytes = try record.serializedBytes()
        }
        guard bytes.count <= HistoryEntry.documentBytesMax else {
            throw BuildError("the record has \(bytes.count) bytes; the limit is \(HistoryEntry.documentBytesMax)")
        }
        return bytes
    }
}

extension BuildRecords {
    /// Returns a build's entry with its decoded record; nil if no live node has it or it was deleted.
    func record(of reference: String) async -> (HistoryEntry, Moby_Buildkit_V1_BuildHistoryRecord)? {
        guard HistoryEntry.isReference(reference), !reference.isEmpty,
            let entry = await entries(of: [reference]).first, !entry.isDeleted
        else { return nil }
        return HistoryRecord.message(entry).map { (entry, $0) }
    }
}
