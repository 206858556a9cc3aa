package import Files

/// The subordinate IDs that `/etc/subuid` or `/etc/subgid` assigns to users (subuid(5)).
package struct SubordinateIDs {
    /// Linux accepts 340 extents, but only one page of text.
    private static let extentsMax = 100
    /// The size and the lowest start of the ranges that `useradd` assigns.
    private static let usual = (count: 65_536, first: 100_000)

    private let entries: [(owner: Substring, ids: Range<Int>)]

    /// Parses lines of the form `OWNER:FIRST:COUNT` and ignores all others.
    package init(_ text: String) {
        entries = text.split(whereSeparator: \.isNewline).compactMap { line in
            let fields = line.split(separator: ":")
            guard fields.count == 3, let first = UInt32(fields[1]), let count = UInt32(fields[2]), count > 0,
                Int(first) + Int(count) <= IDMap.idsMax
            else { return nil }
            return (fields[0], Int(first)..<Int(first) + Int(count))
        }
    }

    /// Maps root to `own`, and the IDs from 1 upwards to the ranges of the user with one of `names`.
    ///
    /// Ranges keep the file's order, so appending a line changes no file owner. A range that overlaps an earlier one is
    /// skipped.
    package func map(own: Int, names: [String]) -> IDMap {
        var extents = [IDMap.Extent(inside: 0, outside: own, count: 1)]
        var next = 1
        for (owner, ids) in entries where names.contains(String(owner)) && extents.count < Self.extentsMax {
            guard !extents.contains(where: { ids.overlaps($0.outside..<$0.outside + $0.count) }) else { continue }
            extents.append(IDMap.Extent(inside: next, outside: ids.lowerBound, count: ids.count))
            next += ids.count
        }
        return IDMap(extents)
    }

    /// An unassigned range in the format of `usermod`: `FIRST-LAST`.
    package var freeRange: String {
        let first = max(Self.usual.first, entries.map(\.ids.upperBound).max() ?? 0)
        return "\(first)-\(first + Self.usual.count - 1)"
    }
}
