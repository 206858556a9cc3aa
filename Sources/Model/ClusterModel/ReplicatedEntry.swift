/// An entry of a `ReplicatedMap`, of which every node keeps the version that supersedes the others.
package protocol ReplicatedEntry: Sendable {
    associatedtype Key: Hashable, Sendable
    /// What holds the entries in memory. Only a feature that needs an index or a limit declares its own.
    associatedtype Table: ReplicatedTable = EntryTable<Self> where Table.Entry == Self

    var key: Key { get }

    /// Whether this version replaces another one of the same key.
    ///
    /// It must order all versions that differ in `encoded`, or nodes do not converge.
    func supersedes(_ other: Self) -> Bool

    /// The form on disk and between nodes: 1 byte to 900 KiB, and the same on every node.
    var encoded: [UInt8] { get }

    /// Reads `encoded`, and throws if a field is out of range.
    init(decoding bytes: [UInt8]) throws
}

/// One node's entries of a `ReplicatedMap`.
package protocol ReplicatedTable: Sendable {
    associatedtype Entry: ReplicatedEntry

    init()

    subscript(key: Entry.Key) -> Entry? { get }

    /// Keeps the entries that supersede those of the table, and returns them. Entries of other keys stay.
    mutating func merge(_ entries: [Entry]) -> [Entry]

    /// Drops entries that the table has.
    mutating func remove(_ entries: [Entry])
}

/// A table that only looks entries up by key.
package struct EntryTable<Entry: ReplicatedEntry>: ReplicatedTable {
    private var byKey: [Entry.Key: Entry] = [:]

    package init() {}

    /// All entries, in no particular order.
    package var entries: Dictionary<Entry.Key, Entry>.Values { byKey.values }

    package subscript(key: Entry.Key) -> Entry? { byKey[key] }

    @discardableResult
    package mutating func merge(_ entries: [Entry]) -> [Entry] {
        entries.filter { entry in
            guard byKey[entry.key].map(entry.supersedes) ?? true else { return false }
            byKey[entry.key] = entry
            return true
        }
    }

    package mutating func remove(_ entries: [Entry]) {
        for entry in entries { byKey[entry.key] = nil }
    }
}
