internal import Archive
internal import Files
package import OCI
package import Transfer

/// The entries of a layer, by path.
package struct LayerFiles: Sendable {
    /// The maximum number of files per layer; each takes about 500 bytes of memory.
    static let filesMax = 4_000_000
    /// The maximum total size of a layer's names, link targets and attributes, which stay in memory.
    static let metadataBytesMax = 1 << 30
    /// The maximum content size of a layer.
    package static let contentBytesMax: Int64 = 256 << 30

    /// A path that is compared byte by byte, without Unicode normalisation.
    package struct Path: Sendable, Hashable, Comparable, ExpressibleByStringLiteral, CustomStringConvertible {
        package let bytes: [UInt8]

        init(_ bytes: [UInt8]) { self.bytes = bytes }
        package init(stringLiteral text: String) { bytes = Array(text.utf8) }

        package var description: String { String(decoding: bytes, as: UTF8.self) }

        /// Nil for the root.
        var parent: Path? {
            guard bytes.count > 1, let slash = bytes.lastIndex(of: UInt8(ascii: "/")) else { return nil }
            return Path(Array(bytes[..<max(1, slash)]))
        }

        /// The rest of its last name, if that starts with `.wh.`.
        var whiteoutName: ArraySlice<UInt8>? {
            let name: ArraySlice<UInt8> = bytes[(bytes.lastIndex(of: UInt8(ascii: "/")).map { $0 + 1 } ?? 0)...]
            return name.starts(with: ".wh.".utf8) ? name.dropFirst(4) : nil
        }

        /// Whether it is this path or one below it.
        func contains(_ other: Path) -> Bool {
            other.bytes.starts(with: bytes)
                && (bytes.count == 1 || other.bytes.count == bytes.count
                    || other.bytes[bytes.count] == UInt8(ascii: "/"))
        }

        /// Creates an absolute path from a name in an archive or from a user.
        package init(cleaning text: [UInt8]) {
            let names: [[UInt8]] = text.split(separator: UInt8(ascii: "/")).map { Array($0) }.filter {
                $0 != [UInt8(ascii: ".")]
            }
            bytes = [UInt8(ascii: "/")] + names.joined(separator: [UInt8(ascii: "/")])
        }

        package static func < (left: Path, right: Path) -> Bool { left.bytes.lexicographicallyPrecedes(right.bytes) }
    }

    /// One file, directory, link or device.
    package struct File: Sendable, Hashable {
        package var kind: UInt8
        package var mode: UInt16
        package var owner: [UInt32]
        /// The target of a link.
        package var target: [UInt8] = []
        package var device: [UInt32] = []
        package var attributes: [ExtendedAttribute] = []
        /// The digest of its `ChunkedContent`.
        package var content: Digest?
        package var size: Int64 = 0
        package var modified: FileTime

        package init(kind: UInt8, mode: UInt16, owner: [UInt32], modified: FileTime) {
            (self.kind, self.mode, self.owner, self.modified) = (kind, mode, owner, modified)
        }

        var isDirectory: Bool { kind == TarEntry.Kind.directory.rawValue }
        var isHardLink: Bool { kind == TarEntry.Kind.hardlink.rawValue }
    }

    /// The difference of one path between two layers.
    package enum Change: Sendable, Hashable {
        case missing
        case added
        case changed([String])
        /// Only the modification time differs.
        case time
    }

    package private(set) var files: [Path: File] = [:]
    /// The paths that it deletes from lower layers, and the directories whose contents there it hides.
    private(set) var whiteouts: [Path] = []
    private(set) var opaqueDirectories: [Path] = []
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

    package init() {}

    /// Takes the entries of a manifest.
    package init(_ entries: some Collection<LayerEntry>) {
        files.reserveCapacity(entries.count)
        for entry in entries {
            let path: Path = Path([UInt8(ascii: "/")] + entry.path)
            var file: File = File(
                kind: 0, mode: entry.mode, owner: [entry.uid, entry.gid], modified: entry.modified)
            file.attributes = entry.attributes
            let kind: TarEntry.Kind
            switch entry.kind {
            case .whiteout:
                whiteouts.append(path)
                continue
            case .directory(let isOpaque):
                if isOpaque { opaqueDirectories.append(path) }
                kind = .directory
            case .file(let size, let content): (kind, file.size, file.content) = (.file, size, content.digest)
            case .hardlink(let target): (kind, file.target) = (.hardlink, target)
            case .symlink(let target): (kind, file.target) = (.symlink, target)
            case .characterDevice(let major, let minor): (kind, file.device) = (.characterDevice, [major, minor])
            case .blockDevice(let major, let minor): (kind, file.device) = (.blockDevice, [major, minor])
            case .fifo: kind = .fifo
            }
            file.kind = kind.rawValue
            files[path] = file
        }
    }

    /// Adds an entry of an archive, and notes what it deletes if its name is that of a whiteout.
    package mutating func add(_ file: File, at path: Path) {
        files[path] = file
        guard let directory = path.parent, let name = path.whiteoutName else { return }
        if name.elementsEqual(".wh..opq".utf8) {
            opaqueDirectories.append(directory)
        } else {
            whiteouts.append(Path(cleaning: directory.bytes + [UInt8(ascii: "/")] + name))
        }
    }

    private mutating func read(_ path: String, _ expected: Digest) throws {
        let stream = ArchiveStream(try OpenFile(path), .hashed)
        var reader = TarReader(stream)
        while let entry = try reader.next() {
            let path = Path(cleaning: entry.name)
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
            add(try Self.file(entry, &reader), at: path)
        }
        let actual = try stream.digest()
        guard actual == expected else {
            throw StoredImageError.corrupt(expected, "its content has the digest \(actual)")
        }
    }

    private static func file(_ entry: TarEntry, _ reader: inout TarReader) throws -> File {
        var file = File(
            kind: entry.kind.rawValue, mode: entry.mode, owner: [entry.uid, entry.gid], modified: entry.modified)
        (file.target, file.attributes) = (entry.linkName, entry.attributes)
        if entry.kind == .characterDevice || entry.kind == .blockDevice { file.device = [entry.major, entry.minor] }
        guard entry.kind == .file else { return file }
        file.size = entry.size
        var chunker: ContentChunker = ContentChunker(size: entry.size)
        var position: Int64 = 0
        try reader.content(of: entry) { piece, offset in
            chunker.update(zeros: offset - position)
            chunker.update(piece)
            position = offset + Int64(piece.count)
        }
        chunker.update(zeros: entry.size - position)
        file.content = chunker.finish().digest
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

    static func change(_ first: File, _ now: File) -> Change {
        guard first.kind == now.kind else { return .changed(["type"]) }
        var parts: [String] = []
        if first.content != now.content || first.size != now.size { parts.append("contents") }
        if first.target != now.target { parts.append("target") }
        if first.device != now.device { parts.append("device") }
        if first.mode != now.mode { parts.append("mode") }
        if first.owner != now.owner { parts.append("owner") }
        if first.attributes != now.attributes { parts.append("attributes") }
        return parts.isEmpty ? .time : .changed(parts)
    }
}
