/// The part of a cache mount that a write may depend on, and that no concurrent write may change.
///
/// The rules are conservative: a false conflict makes a step run again, and a missed one can break a tool's state. See
/// docs/dev/decisions/002-cache-mounts.md.
enum WriteExtent: UInt8, Comparable, Sendable {
    /// The path is valid on its own in any version, so the last writer wins.
    case independent
    /// A new or deleted path.
    case path
    /// A file with new content, which may be an index, a database or a log of the files in and below its directory.
    case directory

    static func < (left: WriteExtent, right: WriteExtent) -> Bool { left.rawValue < right.rawValue }
}

/// Recognizes the files of content-addressed caches, of which any version is as good as any other.
package enum CacheEntryName {
    /// The maximum size of a counter; ccache 4 has about 200 bytes of statistics in a file.
    package static let counterBytesMax: Int64 = 1_024
    /// Shorter hashes, such as Cargo's 16 digits, name a configuration and not its content.
    private static let digestLengthMin = 20
    /// An entry's metadata and content in pnpm and pip; other extensions may be those of a database.
    private static let entryExtensions = ["json", "body"].map { Array($0.utf8) }
    /// The records that uv replaces whole: an index page, a pointer to an unpacked wheel, an interpreter.
    private static let recordExtensions = ["rkyv", "http", "rev", "msgpack"].map { Array($0.utf8) }
    private static let scratchDirectories = ["tmp", "logs", "_logs"].map { Array($0.utf8) }
    private static let hexadecimalDigits = Array("0123456789abcdef".utf8)
    private static let (slash, dot) = (UInt8(ascii: "/"), UInt8(ascii: "."))

    /// Whether a file is named after a digest and is in a shard such as `3f`, or is one of uv's records.
    ///
    /// A name alone says too little: a tool may keep its state in a file that is named after the hash of a URL.
    package static func isEntry(_ path: [UInt8]) -> Bool {
        // A step's commit may ask this for every file of a mount, so most paths must not allocate.
        guard let end = path.lastIndex(of: slash) else { return false }
        let (directory, name) = (path[..<end], path[(end + 1)...])
        let suffix = name.lastIndex(of: dot).map { name[($0 + 1)...] }
        if let suffix, recordExtensions.contains(where: { $0.elementsEqual(suffix) }) {
            return directory.split(separator: slash).contains(where: isVersioned)
        }
        let parent = directory[(directory.lastIndex(of: slash).map { $0 + 1 } ?? 0)...]
        guard (1...2).contains(parent.count), parent.allSatisfy(hexadecimalDigits.contains) else { return false }
        let digest = name.prefix { isDigit($0) || (UInt8(ascii: "a")...UInt8(ascii: "z")).contains($0) }
        return digest.count >= digestLengthMin && digest.contains(where: isDigit)
            && suffix.map { entryExtensions.contains(Array($0)) } ?? true
    }

    /// Whether a file is directly in a directory for temporary files or logs.
    static func isScratch(_ path: [UInt8]) -> Bool {
        path.split(separator: slash).dropLast().last.map { scratchDirectories.contains(Array($0)) } ?? false
    }

    /// Whether a file's content is only decimal numbers, such as statistics or the time of the last cleanup.
    static func isCounter(_ content: [UInt8]) -> Bool {
        content.allSatisfy { isDigit($0) || $0 == UInt8(ascii: " ") || $0 == UInt8(ascii: "\n") }
    }

    /// Whether a directory has a name such as `wheels-v5`.
    private static func isVersioned(_ name: ArraySlice<UInt8>) -> Bool {
        let digits = name.reversed().prefix(while: isDigit).count
        return digits > 0 && name.dropLast(digits).suffix(2).elementsEqual("-v".utf8)
    }

    private static func isDigit(_ byte: UInt8) -> Bool { (UInt8(ascii: "0")...UInt8(ascii: "9")).contains(byte) }
}

/// The writes of one replica of a cache mount that another replica has not seen, except for independent ones.
package struct MountWrites: Sendable {
    struct Write: Sendable {
        var stamp: WriteStamp
        var extent: WriteExtent
        /// Nil for a deletion.
        var kind: LayerEntry.Kind?
        /// The path at and below which a concurrent write conflicts with this one; nil for a new directory.
        var subtree: [UInt8]?
    }

    var writes: [[UInt8]: Write] = [:]

    /// Creates an empty set of writes.
    package init() {}

    package var isEmpty: Bool { writes.isEmpty }

    /// Whether an existing file got new content.
    package var hasRewrites: Bool { writes.values.contains { $0.extent == .directory } }

    /// The paths of the files that were rewritten or deleted.
    package var replacedPaths: [[UInt8]] { writes.filter { $1.extent == .directory || $1.kind == nil }.map(\.key) }

    /// Whether these writes ended after the other ones.
    package func areLater(than other: MountWrites) -> Bool {
        writes.values.map(\.stamp).max() ?? .initial > other.writes.values.map(\.stamp).max() ?? .initial
    }

    /// Returns a path that prevents a merge with concurrent writes; nil if both can be kept.
    ///
    /// The result does not depend on the order of the operands.
    package func conflict(with other: MountWrites) -> [UInt8]? {
        let (own, theirs) = (differing(from: other), other.differing(from: self))
        return (Self.paths(of: own, within: theirs) + Self.paths(of: theirs, within: own))
            .min { $0.lexicographicallyPrecedes($1) }
    }

    /// Omits what both sides have added alike.
    ///
    /// Equal rewrites stay: two increments of one number give the same content. So do equal deletions: both sides
    /// may have replaced the file with one of another name.
    private func differing(from other: MountWrites) -> [[UInt8]: Write] {
        writes.filter { path, write in
            guard let theirs = other.writes[path] else { return true }
            return write.kind == nil || write.kind != theirs.kind || max(write.extent, theirs.extent) == .directory
        }
    }

    private static func paths(of writes: [[UInt8]: Write], within others: [[UInt8]: Write]) -> [[UInt8]] {
        let subtrees = Set(others.values.compactMap(\.subtree))
        guard !subtrees.isEmpty else { return [] }
        return writes.keys.filter { path in
            sequence(first: path) { $0.isEmpty ? nil : LayerEntry.parent(of: $0) }.contains(where: subtrees.contains)
        }
    }
}
