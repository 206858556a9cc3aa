internal import SwiftProtobuf
internal import Client
internal import GoFormats
internal import Protos
internal import Foundation

/// What nodes have said of their caches, by node and in sum.
struct UsageReport: Sendable, Hashable {
    private(set) var nodes: [String: Node] = [:]

    /// A line of `du --format json` and `prune --format json`; field names are a contract that scripts rely on.
    struct Node: Encodable, Sendable, Hashable {
        var node: String
        /// Bytes of all records, and of those that nothing uses.
        var size: Int64 = 0
        var reclaimable: Int64 = 0
        /// Of the node's file system; 0 when not known.
        var diskFree: Int64 = 0
        var diskSize: Int64 = 0
        var records: [Record] = []
        /// Why the node has not told everything.
        var error: String?
        /// Why it was not asked.
        var absence: String?
    }

    struct Record: Encodable, Sendable, Hashable {
        var id: String
        var type: String
        var description: String
        var parents: [String]
        var size: Int64
        var inUse: Bool
        var mutable: Bool
        var shared: Bool
        var usageCount: Int64
        /// RFC 3339.
        var createdAt: Date
        var lastUsedAt: Date
    }

    /// Adds what a node says; returns the node when that was the last of it.
    mutating func apply(_ response: Peerbuild_V1_NodeUsage) -> Node? {
        var node = nodes[response.node] ?? Node(node: response.node)
        defer { nodes[response.node] = node }
        switch response.event {
        case .record(let message):
            let record = Record(message)
            node.records.append(record)
            node.size = node.size.saturatingAdd(record.size)
            if !record.inUse { node.reclaimable = node.reclaimable.saturatingAdd(record.size) }
            return nil
        case .done(let disk): (node.diskFree, node.diskSize) = (disk.free, disk.total)
        case .error(let reason): node.error = reason
        case .absence(let reason): node.absence = reason
        case nil: return nil  // An event of a later release.
        }
        return node
    }

    /// What the records are.
    enum Purpose: Sendable { case kept, removed }

    private static let recordHeader = ["NODE", "ID", "TYPE", "RECLAIMABLE", "SIZE", "LAST USED", "DESCRIPTION"]

    /// A table of what is kept; what was removed has been shown while it went.
    func recordTable(now: TimeInterval, columns: Int = Terminal.resultColumns) -> String {
        TextTable.format(
            Self.recordHeader, sorted.flatMap { node in node.records.map { [node.node] + $0.cells(now: now) } },
            overflowing: [.hidden("ID"), .below("DESCRIPTION")], columns: columns)
    }

    /// The nodes that have told anything, and their sum.
    func nodeTable(_ purpose: Purpose, columns: Int = Terminal.resultColumns) -> String {
        let nodes = sorted.filter { $0.absence == nil && ($0.error == nil || !$0.records.isEmpty) }
        let rows = nodes.map { node in
            [node.node, "\(node.records.count)", ByteSize.format(node.size)]
                + (purpose == .kept ? [ByteSize.format(node.reclaimable)] : [])
                + [node.diskSize > 0 ? ByteSize.format(node.diskFree) : "-"]
        }
        let header = ["NODE"] + (purpose == .kept ? ["RECORDS", "SIZE", "RECLAIMABLE"] : ["REMOVED", "SIZE"])
        let size = nodes.reduce(Int64(0)) { $0.saturatingAdd($1.size) }
        return TextTable.format(header + ["DISK FREE"], rows, columns: columns) + "\nTotal: \(ByteSize.format(size))"
    }

    private var sorted: [Node] { nodes.values.sorted { $0.node < $1.node } }
}

extension UsageReport.Record {
    init(_ message: Moby_Buildkit_V1_UsageRecord) {
        id = message.id
        type = message.recordType
        description = message.description_p
        parents = message.parents
        size = max(0, message.size)
        inUse = message.inUse
        mutable = message.mutable
        shared = message.shared
        usageCount = message.usageCount
        createdAt = message.createdAt.date
        lastUsedAt = message.hasLastUsedAt ? message.lastUsedAt.date : createdAt
    }

    /// Columns of a description in a table: commands can fill pages.
    private static let descriptionMax = 130

    func cells(now: TimeInterval) -> [String] {
        [
            id, type, inUse ? "false" : "true", ByteSize.format(size),
            TextTable.age(now - lastUsedAt.timeIntervalSince1970), ScreenText.cut(description, to: Self.descriptionMax),
        ]
    }
}

extension Int64 {
    fileprivate func saturatingAdd(_ other: Int64) -> Int64 {
        let (sum, overflows) = addingReportingOverflow(other)
        return overflows ? .max : sum
    }
}
