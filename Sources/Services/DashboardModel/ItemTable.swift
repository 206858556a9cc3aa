package import ClusterModel

/// The dashboard lines of one node by key, for readers of any speed.
///
/// It keeps no state per reader. A reader presents its cursor and gets the current line of each key that has changed
/// since. A reader that has fallen too far behind gets all lines again.
///
/// The key of an item outside the root scope starts with `@SCOPE` and a space.
package struct ItemTable: Sendable {
    /// The maximum number of lines.
    package static let linesMax = 20_000
    /// The maximum total size of the lines.
    package static let bytesMax = 8 << 20
    /// The part of the limits that steps cannot use, so that a table full of steps still accepts builds.
    package static let reserve = (lines: 4_000, bytes: 2 << 20)
    /// The maximum size of a line.
    ///
    /// Valid lines are much shorter.
    package static let lineBytesMax = 32 << 10
    /// The number of changes that a reader may miss without a reset.
    package static let changesMax = 4_096

    /// A reader's position.
    package struct Cursor: Sendable, Hashable {
        fileprivate var table: UInt64
        fileprivate var change: Int
    }

    /// Lines for a reader.
    ///
    /// A key and a tab without an object mean that the item was removed.
    package struct Changes: Sendable, Hashable {
        /// Whether the reader must discard its previous lines.
        package var isReset: Bool
        package var lines: [[UInt8]]
    }

    private let number: UInt64
    private var lines: [String: [UInt8]] = [:]
    private var changed: [String] = []
    private var droppedChanges = 0
    /// The number and the total size of the lines of steps.
    private var steps = (lines: 0, bytes: 0)
    /// The total size of the lines.
    package private(set) var bytes = 0

    /// Successive tables that one reader sees need different numbers.
    package init(number: UInt64) { self.number = number }

    /// The position after the last change.
    package var cursor: Cursor { Cursor(table: number, change: droppedChanges + changed.count) }

    /// Sets a line.
    ///
    /// Returns false if the table is full, or would grow by more than `bytesAvailable`.
    @discardableResult
    package mutating func set(_ line: [UInt8], for key: String, bytesAvailable: Int = .max) -> Bool {
        let old = lines[key]
        guard old != line else { return true }
        let growth = line.count - (old?.count ?? 0)
        guard line.count <= Self.lineBytesMax, old != nil || lines.count < Self.linesMax,
            growth <= max(0, min(bytesAvailable, Self.bytesMax - bytes))
        else { return false }
        if Self.isStep(key) {
            let room = min(bytesAvailable, Self.bytesMax - steps.bytes) - Self.reserve.bytes
            guard old != nil || steps.lines < Self.linesMax - Self.reserve.lines, growth <= max(0, room) else {
                return false
            }
            steps = (steps.lines + (old == nil ? 1 : 0), steps.bytes + growth)
        }
        lines[key] = line
        bytes += growth
        recordChange(key)
        return true
    }

    /// Sets the line of an item that belongs to a scope; returns false if the table is full.
    package mutating func set(_ line: ItemLine, in scope: CacheScope) -> Bool {
        let prefix = Self.prefix(of: scope)
        return set(Array(prefix.utf8) + line.bytes, for: prefix + line.key)
    }

    /// Removes the line of an item that belongs to a scope.
    package mutating func remove(_ key: String, in scope: CacheScope) { remove(Self.prefix(of: scope) + key) }

    private static func prefix(of scope: CacheScope) -> String { scope.isRoot ? "" : "@\(scope.path) " }

    private static func isStep(_ key: String) -> Bool {
        let scope = key.utf8.first == UInt8(ascii: "@") ? key.utf8.prefix { $0 != UInt8(ascii: " ") }.count + 1 : 0
        return key.utf8.dropFirst(scope).starts(with: "s/".utf8)
    }

    /// Splits a line into its scope and the rest; nil if its prefix is invalid.
    fileprivate static func split(_ line: ArraySlice<UInt8>) -> (scope: CacheScope, item: ArraySlice<UInt8>)? {
        guard line.first == UInt8(ascii: "@") else { return (.root, line) }
        guard let space = line.firstIndex(of: UInt8(ascii: " ")),
            let scope = CacheScope(String(decoding: line[..<space].dropFirst(), as: UTF8.self)), !scope.isRoot
        else { return nil }
        return (scope, line[space...].dropFirst())
    }

    /// Removes a line if it exists.
    package mutating func remove(_ key: String) {
        guard let old = lines.removeValue(forKey: key) else { return }
        bytes -= old.count
        if Self.isStep(key) { steps = (steps.lines - 1, steps.bytes - old.count) }
        recordChange(key)
    }

    /// Applies newline-terminated lines from another node, and skips invalid ones.
    package mutating func merge(_ text: ArraySlice<UInt8>, bytesAvailable: Int) {
        let limit = bytes + bytesAvailable
        for line in text.split(separator: UInt8(ascii: "\n")) {
            // A carriage return and a leading `@` have a special meaning in the stream.
            guard let item = Self.split(line)?.item, let tab = item.firstIndex(of: UInt8(ascii: "\t")),
                item.first != UInt8(ascii: "@"), !item.contains(UInt8(ascii: "\r")),
                tab - item.startIndex <= ItemLine.textBytesMax
            else { continue }
            let key = String(decoding: line[..<tab], as: UTF8.self)
            guard key.utf8.elementsEqual(line[..<tab]) else { continue }
            if tab + 1 == line.endIndex {
                remove(key)
            } else {
                set(Array(line), for: key, bytesAvailable: limit - bytes)
            }
        }
    }

    /// Returns the changes since `cursor`, or all lines for a new reader.
    ///
    /// Returns nil if nothing has changed.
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
    /// A chunk ends with the first line that makes it at least this long.
    package static let chunkBytes = 64 << 10

    /// Returns the lines that a viewer may see, without their scope prefixes.
    ///
    /// Every viewer sees the members and their health, as in `peerbuild status`. Transfers are in the root scope,
    /// because they result from the builds of all scopes.
    package func lines(for viewer: BuildViewer) -> [[UInt8]] {
        lines.compactMap { line in
            if line.starts(with: "m/".utf8) || line.starts(with: "n\t".utf8) { return line }
            return ItemTable.split(line[...]).flatMap { viewer.sees($0.scope) ? Array($0.item) : nil }
        }
    }

    /// Writes the newline-terminated lines in chunks, so that a slow reader holds only one chunk.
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

    /// Creates incremental changes from lines in output order.
    package init(_ lines: [[UInt8]]) { self.init(isReset: false, lines: lines) }
}
