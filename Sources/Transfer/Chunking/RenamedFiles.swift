/// Finds the files of an older layer whose paths differ only in a version number or hash.
///
/// Examples are `lib/modules/6.1.0-57-amd64/…` and `libavcodec-57aca189.so.62`.
package struct RenamedFiles: Sendable {
    /// The maximum number of candidates per unversioned path.
    ///
    /// More than that are numbered data files, not versions.
    private static let candidatesMax = 64
    /// A word of at least this many hex digits is treated as a hash.
    private static let hashDigitsMin = 7

    private let old: LayerManifest
    private var entries: [[UInt8]: [Int]] = [:]

    /// Indexes the files of `old` whose paths contain a digit and do not exist in `new`.
    package init(of old: LayerManifest, in new: LayerManifest) {
        self.old = old
        for (index, entry) in old.entries.enumerated() {
            guard case .file = entry.kind, entry.path.contains(where: Self.isDigit) else { continue }
            guard LayerManifest.find(entry.path, in: new.entries[...]) == nil else { continue }
            let plain = Self.withoutVersions(entry.path)
            if entries[plain, default: []].count < Self.candidatesMax { entries[plain, default: []].append(index) }
        }
    }

    /// Returns the index of the likely old version of `new`, preferring the same file name and then the closest size.
    package func predecessor(of new: LayerEntry) -> Int? {
        guard !entries.isEmpty, case .file(let size, _) = new.kind else { return nil }
        let name = Self.name(of: new.path)
        func distance(_ index: Int) -> (Int, Int64) {
            guard case .file(let oldSize, _) = old.entries[index].kind else { return (2, 0) }
            return (Self.name(of: old.entries[index].path) == name ? 0 : 1, abs(oldSize - size))
        }
        return entries[Self.withoutVersions(new.path)]?.min { distance($0) < distance($1) }
    }

    /// Returns the letters and slashes of a path, without hashes.
    static func withoutVersions(_ path: [UInt8]) -> [UInt8] {
        var plain: [UInt8] = []
        var start = 0
        for end in 0...path.count where end == path.count || !(isDigit(path[end]) || isLetter(path[end])) {
            let word = path[start..<end]
            let isHash = word.count >= hashDigitsMin && word.allSatisfy { isDigit($0) || (0x61...0x66).contains($0) }
            if !isHash { plain += word.filter(isLetter) }
            if end < path.count, path[end] == slash { plain.append(slash) }
            start = end + 1
        }
        return plain
    }

    private static let slash = UInt8(ascii: "/")

    private static func name(of path: [UInt8]) -> ArraySlice<UInt8> { path[(path.lastIndex(of: slash) ?? 0)...] }

    private static func isDigit(_ byte: UInt8) -> Bool { (0x30...0x39).contains(byte) }

    /// Non-ASCII bytes count as letters.
    private static func isLetter(_ byte: UInt8) -> Bool { (0x61...0x7a).contains(byte | 0x20) || byte >= 0x80 }
}
