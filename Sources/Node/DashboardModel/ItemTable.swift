/// The lines of one node by their keys, for readers at any pace.
///
/// It keeps nothing for a reader. A reader says how far it has come and gets the present line of each key that has changed
/// since; one that has fallen too far behind gets all lines anew.
package struct ItemTable: Sendable {
    /// Lines of one node: four builds of the greatest size.
    package static let linesMax = 20_000
    /// Bytes of those lines.
    package static let bytesMax = 8 << 20
    /// Longest line; those that nodes write stay far below.
    package static let lineBytesMax = 32 << 10
    /// Changes that a reader may miss without a new beginning.
    package static let changesMax = 4_096

    /// The place of a reader.
    package struct Cursor: Sendable, Hashable {
        fileprivate var table: UInt64
        fileprivate var change: Int
    }

    /// Lines for a reader; a key and a tab without an object say that the thing is gone.
    package struct Changes: Sendable, Hashable {
        /// Whether the reader has to forget what it had.
        package var isReset: Bool
        package var lines: [[UInt8]]
    }

    private let number: UInt64
    private var lines: [String: [UInt8]] = [:]
    private var changed: [String] = []
    private var droppedChanges = 0
    /// Of all lines.
    package private(set) var bytes = 0

    /// Tables that follow each other before a reader need different numbers.
    package init(number: UInt64) { self.number = number }

    /// The place behind the last change.
    package var cursor: Cursor { Cursor(table: number, change: droppedChanges + changed.count) }

    /// Sets a line; false when the table has no room for it, or would grow by more than `room` bytes.
    @discardableResult
    package mutating func set(_ line: [UInt8], for key: String, bytesAvailable: Int = .max) -> Bool {
        let old = lines[key]
        guard old != line else { return true }
        let growth = line.count - (old?.count ?? 0)
        guard line.count <= Self.lineBytesMax, old != nil || lines.count < Self.linesMax,
            growth <= max(0, min(bytesAvailable, Self.bytesMax - bytes))
        else { return false }
        lines[key] = line
        bytes += growth
        recordChange(key)
        return true
    }

    /// Takes a line away, if it is there.
    package mutating func remove(_ key: String) {
        guard let old = lines.removeValue(forKey: key) else { return }
        bytes -= old.count
        recordChange(key)
    }

    /// Takes lines of another node, each with its end; a line that no node would write is left out.
    package mutating func merge(_ text: ArraySlice<UInt8>, bytesAvailable: Int) {
        let limit = bytes + bytesAvailable
        for line in text.split(separator: UInt8(ascii: "\n")) {
            // The stream gives a meaning to a carriage return, and to `@` at the beginning.
            guard let tab = line.firstIndex(of: UInt8(ascii: "\t")), line.first != UInt8(ascii: "@"),
                !line.contains(UInt8(ascii: "\r")), tab - line.startIndex <= ItemLine.textBytesMax
            else { continue }
            let key = String(decoding: line[..<tab], as: UTF8.self)
            guard key.utf8.elementsEqual(line[..<tab]) else { continue }
            if tab + 1 == line.endIndex { remove(key) } else { set(Array(line), for: key, bytesAvailable: limit - bytes) }
        }
    }

    /// The news for a reader at `mark`, or for a new one; nil when there is none.
    package func changes(since cursor: Cursor?) -> Changes? {
        guard let cursor, cursor.table == number, cursor.change >= droppedChanges else {
            return Changes(isReset: true, lines: Array(lines.values))
        }
        var seen: Set<String> = []
        let keys = changed.dropFirst(cursor.change - droppedChanges).filter { seen.insert($0).inserted }
        guard !keys.isEmpty else { return nil }
        return Changes(isReset: false, lines: keys.map { lines[$0] ?? Array($0.utf8) + [UInt8(ascii: "\t")] })
    }

    private mutating func recordChange(_ key: String) {
        changed.append(key)
        guard changed.count >= 2 * Self.changesMax else { return }
        changed.removeFirst(Self.changesMax)
        droppedChanges += Self.changesMax
    }
}

extension ItemTable.Changes {
    /// A piece ends with the first line that makes it this long.
    package static let chunkBytes = 64 << 10

    /// Gives `write` the lines, each with its end, in pieces, so that a slow reader holds up one piece only.
    package func write(_ write: (_ chunk: [UInt8]) async throws -> Void) async rethrows {
        var chunk: [UInt8] = []
        for line in lines {
            chunk += line
            chunk.append(UInt8(ascii: "\n"))
            guard chunk.count >= Self.chunkBytes else { continue }
            try await write(chunk)
            chunk = []
        }
        if !chunk.isEmpty { try await write(chunk) }
    }

    /// Lines in the order in which they are written.
    package init(_ lines: [[UInt8]]) { self.init(isReset: false, lines: lines) }
}
