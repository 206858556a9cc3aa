internal import Archive
internal import Files
package import OCI
internal import Transfer

/// What a layer does to the files of an image, by path.
package struct LayerFiles: Sendable {
    /// Most files of one layer that are compared; each takes some 500 bytes.
    static let filesMax = 4_000_000
    /// Most bytes of the names, targets and attributes of one layer's files: they stay in memory.
    static let metadataBytesMax = 1 << 30
    /// Most content of one layer's files: a small archive can claim any size with holes, and they are hashed too.
    static let contentBytesMax: Int64 = 256 << 30

    /// Where a file is, byte for byte: names that only look the same are others.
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
        /// Of a link: where it leads.
        var target: [UInt8] = []
        var device: [UInt32] = []
        var attributes: [ExtendedAttribute] = []
        var content: Digest?
        var modified: FileTime
    }

    /// What is different about a file of two layers.
    package enum Change: Sendable, Hashable {
        case missing
        case added
        case changed([String])
        /// Nothing but the time of its last change.
        case time
    }

    private(set) var files: [Path: File] = [:]
    private var contentBytes: Int64 = 0
    private var metadataBytes = 0

    /// Reads a layer's archive, compressed or not, whose content has to have the digest `expected`.
    ///
    /// - Throws: `StoredImageError` for an archive that is broken, or too large to be compared.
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
            // Links between two of one name keep the first one's content.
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

    /// What became of each file in `other`; equal ones are left out.
    package func changes(in other: LayerFiles) -> [Path: Change] {
        var changes: [Path: Change] = [:]
        for (path, file) in files {
            guard let now = other.files[path] else {
                changes[path] = .missing
                continue
            }
            if file != now { changes[path] = Self.change(file, now) }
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
