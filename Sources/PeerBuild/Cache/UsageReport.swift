internal import Client
internal import Foundation
internal import GoFormats
internal import Protos
internal import SwiftProtobuf

/// The cache usage that the nodes have reported.
struct UsageReport: Sendable, Hashable {
    private(set) var nodes: [String: Node] = [:]

    /// A line of `du --format json` and `prune --format json`.
    ///
    /// Scripts rely on the field names.
    struct Node: Encodable, Sendable, Hashable {
        var node: String
        /// The bytes of all records, and of the unused ones.
        var size: Int64 = 0
        var reclaimable: Int64 = 0
        /// The free and total bytes of the node's file system, or 0 if unknown.
        var diskFree: Int64 = 0
        var diskSize: Int64 = 0
        var records: [Record] = []
        /// The reason why the node's report is incomplete.
        var error: String?
        /// The reason why the node was not queried.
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
        /// Encoded as RFC 3339.
        var createdAt: Date
        var lastUsedAt: Date
    }

    /// Adds a response.
    ///
    /// Returns the node if this was its last response.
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

    /// Whether the records are in the cache or were removed from it.
    enum Purpose: Sendable { case kept, removed }

    private static let recordHeader = ["NODE", "ID", "TYPE", "RECLAIMABLE", "SIZE", "LAST USED", "DESCRIPTION"]

    /// Formats the records in the cache.
    ///
    /// Removed records are printed as they arrive.
    func recordTable(now: TimeInterval, columns: Int = Terminal.resultColumns) -> String {
        TextTable.format(
            Self.recordHeader, sorted.flatMap { node in node.records.map { [node.node] + $0.cells(now: now) } },
            overflowing: [.hidden("ID"), .below("DESCRIPTION")], columns: columns)
    }

    /// Formats the totals of each node that has responded, and their sum.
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

    /// The maximum width of a description in a table.
    ///
    /// Commands can be very long.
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
