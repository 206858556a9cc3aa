internal import Archive
internal import Files
package import OCI
internal import Transfer

/// The entries of a layer, by path.
package struct LayerFiles: Sendable {
    /// The maximum number of files per layer; each takes about 500 bytes of memory.
    static let filesMax = 4_000_000
    /// The maximum total size of a layer's names, link targets and attributes, which stay in memory.
    static let metadataBytesMax = 1 << 30
    /// The maximum content size of a layer.
    ///
    /// A small archive can declare huge sparse files, whose holes are hashed too.
    static let contentBytesMax: Int64 = 256 << 30

    /// A path that is compared byte by byte, without Unicode normalisation.
    package struct Path: Sendable, Hashable, Comparable, ExpressibleByStringLiteral, CustomStringConvertible {
        var bytes: [UInt8]

        init(_ bytes: [UInt8]) { self.bytes = bytes }
        package init(stringLiteral text: String) { bytes = Array(text.utf8) }

        package var description: String { String(decoding: bytes, as: UTF8.self) }

        package static func < (left: Path, right: Path) -> Bool { left.bytes.lexicographicallyPrecedes(right.bytes) }
    }

    /// One file, directory, link or device.
    package struct File: Sendable, Hashable {
        var kind: UInt8
        var mode: UInt16
        var owner: [UInt32]
        /// The target of a link.
        var target: [UInt8] = []
        var device: [UInt32] = []
        var attributes: [ExtendedAttribute] = []
        var content: Digest?
        var modified: FileTime
    }

    /// The difference of one path between two layers.
    package enum Change: Sendable, Hashable {
        case missing
        case added
        case changed([String])
        /// Only the modification time differs.
        case time
    }

    private(set) var files: [Path: File] = [:]
    private var contentBytes: Int64 = 0
    private var metadataBytes = 0

    /// Reads a layer archive, compressed or not, and verifies its diff id against `expected`.
    ///
    /// - Throws: `StoredImageError` if the archive is corrupt or too large to compare.
    package init(archive path: String, expecting expected: Digest) throws {
        do { try read(path, expected) } catch let error as ArchiveError {
            throw StoredImageError.corrupt(expected, "\(error)")
        }
    }

    private mutating func read(_ path: String, _ expected: Digest) throws {
        let stream = ArchiveStream(try OpenFile(path), .hashed)
        var reader = TarReader(stream)
        while let entry = try reader.next() {
            var name = entry.name[...]
            while name.starts(with: Array("./".utf8)) { name = name.dropFirst(2) }
            while name.last == UInt8(ascii: "/") { name = name.dropLast() }
            while name.first == UInt8(ascii: "/") { name = name.dropFirst() }
            let path = Path([UInt8(ascii: "/")] + name)
            // Reject duplicates: a hard link between two entries of one name would keep the first entry's content.
            if let first = files[path], first.kind != entry.kind.rawValue || entry.kind != .directory {
                throw StoredImageError.corrupt(expected, "it has the file \(path) twice")
            }
            contentBytes += min(entry.size, Self.contentBytesMax + 1)
            metadataBytes += entry.name.count + entry.linkName.count
            metadataBytes += entry.attributes.reduce(0) { $0 + $1.name.count + $1.value.count }
            guard files.count < Self.filesMax, contentBytes <= Self.contentBytesMax,
                metadataBytes <= Self.metadataBytesMax
            else {
                throw StoredImageError.corrupt(
                    expected,
                    "it has more than the \(Self.filesMax) files, \(Self.contentBytesMax >> 30) GiB of content or "
                        + "\(Self.metadataBytesMax >> 30) GiB of names and attributes that are compared")
            }
            files[path] = try Self.file(entry, &reader)
        }
        let actual = try stream.digest()
        guard actual == expected else {
            throw StoredImageError.corrupt(expected, "its content has the digest \(actual)")
        }
    }

    private static func file(_ entry: TarEntry, _ reader: inout TarReader) throws -> File {
        var file = File(
            kind: entry.kind.rawValue, mode: entry.mode, owner: [entry.uid, entry.gid], target: entry.linkName,
            device: [entry.major, entry.minor], attributes: entry.attributes, modified: entry.modified)
        guard entry.kind == .file else { return file }
        var hasher = DigestHasher()
        var position: Int64 = 0
        /// Holes of sparse files are zeros.
        func fill(to end: Int64) {
            while position < end {
                let zeros = [UInt8](repeating: 0, count: Int(min(end - position, 1 << 20)))
                hasher.update(zeros)
                position += Int64(zeros.count)
            }
        }
        try reader.content(of: entry) { piece, offset in
            fill(to: offset)
            hasher.update(piece)
            position += Int64(piece.count)
        }
        fill(to: entry.size)
        file.content = hasher.finish()
        return file
    }

    /// Returns the paths that differ in `other`.
    package func changes(in other: LayerFiles) -> [Path: Change] {
        var changes: [Path: Change] = [:]
        for (path, file) in files where other.files[path] != file {
            changes[path] = other.files[path].map { Self.change(file, $0) } ?? .missing
        }
        for path in other.files.keys where files[path] == nil { changes[path] = .added }
        return changes
    }

    private static func change(_ first: File, _ now: File) -> Change {
        guard first.kind == now.kind else { return .changed(["type"]) }
        var parts: [String] = []
        if first.content != now.content { parts.append("contents") }
        if first.target != now.target { parts.append("target") }
        if first.device != now.device { parts.append("device") }
        if first.mode != now.mode { parts.append("mode") }
        if first.owner != now.owner { parts.append("owner") }
        if first.attributes != now.attributes { parts.append("attributes") }
        return parts.isEmpty ? .time : .changed(parts)
    }
}
