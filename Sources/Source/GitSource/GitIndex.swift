package import Interfaces
package import OCI

/// The regular files that a Git index (`.git/index`) lists, with the metadata that they had when Git last read them.
///
/// The format is that of gitformat-index(5), versions 2 to 4, with SHA-1 ids. Extensions and the checksum are ignored:
/// an id is only ever a claim, which the reader checks against content.
package struct GitIndex: Sendable {
    /// Limits the file, and the total length of its paths; enough for about 500,000 files.
    package static let bytesMax = 64 << 20
    /// The length of an entry up to and including its flags.
    private static let fixedBytes = 62

    private struct Entry {
        let size: Int64
        let modified: Int64
        let blob: [UInt8]
    }

    private var entries: [[UInt8]: Entry] = [:]

    /// Parses an index that was written at `written`, in Unix nanoseconds; nil if it is malformed or too large.
    ///
    /// Entries whose time proves nothing are omitted: those with whole seconds, and those that are not older than the
    /// index, because the file may have changed again within one clock tick (Git's "racy" entries).
    package init?(_ bytes: [UInt8], written: Int64) {
        func number(at offset: Int, _ count: Int = 4) -> Int64 {
            bytes[offset..<(offset + count)].reduce(0) { $0 << 8 | Int64($1) }
        }
        guard (12...Self.bytesMax).contains(bytes.count), bytes.starts(with: "DIRC".utf8) else { return nil }
        let version = number(at: 4)
        guard (2...4).contains(version) else { return nil }
        var (start, pathBytes, path) = (12, 0, [UInt8]())
        for _ in 0..<number(at: 8) {
            guard start + Self.fixedBytes + 2 <= bytes.count else { return nil }
            let flags = number(at: start + 60, 2)
            var offset = start + Self.fixedBytes + (flags & 0x4000 == 0 ? 0 : 2)
            guard let dropped = version == 4 ? Self.varint(bytes, at: &offset) : path.count, dropped <= path.count,
                let end = bytes[offset...].firstIndex(of: 0)
            else { return nil }
            path = Array(path.dropLast(dropped)) + bytes[offset..<end]
            pathBytes += path.count
            guard pathBytes <= Self.bytesMax else { return nil }
            let nanoseconds = number(at: start + 12)
            let modified = number(at: start + 8) * 1_000_000_000 + nanoseconds
            // The upper flags mark assume-unchanged, skip-worktree, intent-to-add and conflicts.
            if flags & 0xF000 == 0, number(at: start + 24) >> 12 == 0o10, nanoseconds != 0, modified < written {
                let blob = Array(bytes[(start + 40)..<(start + 60)])
                entries[path] = Entry(size: number(at: start + 36), modified: modified, blob: blob)
            }
            if GitAttributes.isAttributesFile(path) { attributesFiles.append(String(decoding: path, as: UTF8.self)) }
            let hash = Digest.of(path)
            repository = min(repository ?? hash, hash)
            start = version == 4 ? end + 1 : start + (end - start + 8) / 8 * 8
        }
    }

    /// Identifies the repository without its name or URL; nil for an empty index.
    ///
    /// It is the MinHash of the paths: two commits agree in it with a probability of shared paths / all paths.
    package private(set) var repository: Digest?

    /// The paths of the tracked `.gitattributes` files.
    package private(set) var attributesFiles: [String] = []

    /// Returns the blob id of a file, if its size and time are still those in the index.
    package func blob(of file: ListedFile) -> [UInt8]? {
        guard let entry = entries[Array(file.path.utf8)], entry.size == file.size, entry.modified == file.modified
        else { return nil }
        return entry.blob
    }

    /// Reads a number in the offset encoding of Git's pack files; two bytes hold the length of any path.
    private static func varint(_ bytes: [UInt8], at offset: inout Int) -> Int? {
        guard offset + 2 <= bytes.count else { return nil }
        let (first, second) = (Int(bytes[offset]), Int(bytes[offset + 1]))
        offset += first < 0x80 ? 1 : 2
        if first < 0x80 { return first }
        return second < 0x80 ? (first - 0x7F) << 7 | second : nil
    }
}
