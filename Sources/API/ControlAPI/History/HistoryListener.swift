internal import Protos
internal import Interfaces
internal import SwiftProtobuf

/// What one client has heard of the cluster's builds, and so what is news to it.
struct HistoryListener {
    private struct SentState: Hashable {
        var created: Int64
        var isCompleted: Bool
        var generation: Int32
    }

    /// Times that a client's listener asks for a record that no node gives.
    static let missesMax = 12

    let isActiveOnly: Bool
    private var sent: [String: SentState] = [:]
    /// Times that a record was not to be had.
    private var misses: [String: Int] = [:]

    init(isActiveOnly: Bool) { self.isActiveOnly = isActiveOnly }

    /// The builds that there are when the client begins to listen, running ones first, or all with the newest first.
    mutating func first(_ outlines: [HistoryEntry], newestFirst: Bool) -> [HistoryEntry] {
        let known = outlines.filter { !$0.isDeleted }
        for outline in known { observe(outline) }
        let wanted = known.filter(isWanted)
        guard !newestFirst else { return wanted.reversed() }
        return wanted.filter { $0.completed == nil } + wanted.filter { $0.completed != nil }
    }

    /// What has begun, ended, changed or gone since the last call.
    mutating func next(_ outlines: [HistoryEntry]) -> [HistoryEntry] {
        outlines.filter { outline in
            if outline.isDeleted {
                misses[outline.reference] = nil
                return sent.removeValue(forKey: outline.reference) != nil
            }
            return observe(outline) && isWanted(outline)
        }
    }

    /// Notes builds that the client could not be told of, so that they are news again.
    ///
    /// Some have no record that any node could give: they are asked for a few times.
    mutating func missed(_ references: [String]) {
        for reference in references {
            misses[reference, default: 0] += 1
            guard misses[reference, default: 0] < Self.missesMax else { continue }
            // They stay known: the client may have heard of them before, and hears when they go.
            sent[reference]?.generation = -1
        }
    }

    private func isWanted(_ outline: HistoryEntry) -> Bool { outline.completed == nil || !isActiveOnly }

    /// Returns whether it is news.
    @discardableResult
    private mutating func observe(_ outline: HistoryEntry) -> Bool {
        let state = SentState(
            created: outline.created, isCompleted: outline.completed != nil, generation: outline.generation)
        return sent.updateValue(state, forKey: outline.reference) != state
    }
}

/// BuildKit's record of a build in the history's entry.
enum HistoryRecord {
    /// What a client hears of a build; nil for what it does not want to hear of.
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

    /// The record with what may have changed since its build; nil when another version wrote it in another form.
    static func message(_ entry: HistoryEntry) -> Moby_Buildkit_V1_BuildHistoryRecord? {
        guard var record = try? Moby_Buildkit_V1_BuildHistoryRecord(serializedBytes: entry.document) else { return nil }
        record.ref = entry.reference
        record.pinned = entry.isPinned
        record.generation = entry.generation
        return record
    }

    /// The bytes of a record that fit into an entry.
    ///
    /// The frontend's answer, which the image has too, goes first when there are too many, then the longest options.
    static func document(_ record: Moby_Buildkit_V1_BuildHistoryRecord) throws -> [UInt8] {
        var record = record
        var bytes: [UInt8] = try record.serializedBytes()
        if bytes.count > HistoryEntry.documentBytesMax {
            record.exporterResponse = [:]
            bytes = try record.serializedBytes()
        }
        while bytes.count > HistoryEntry.documentBytesMax,
            let longest = record.frontendAttrs.max(by: { $0.value.utf8.count < $1.value.utf8.count })
        {
            record.frontendAttrs[longest.key] = nil
            bytes = try record.serializedBytes()
        }
        guard bytes.count <= HistoryEntry.documentBytesMax else {
            throw BuildError("the record has \(bytes.count) bytes; the limit is \(HistoryEntry.documentBytesMax)")
        }
        return bytes
    }
}
