internal import Archive
internal import Files
internal import Glibc
internal import Interfaces
internal import Transfer

/// Writes a directory tree as tar entries in path order, preserving hard links.
struct DirectoryArchiver: Sendable {
    private static let pieceBytes = 1 << 20
    /// The maximum directory depth; a path of that depth already exceeds PATH_MAX.
    private static let depthMax = 2048

    let root: String
    /// The directory in the archive that receives the tree; empty for the archive's root.
    let prefix: String
    /// The timestamp of all entries in Unix seconds, or nil to keep their own.
    let epoch: Int64?
    /// Whether the archive already has an entry for `prefix`.
    var hasDirectory = false

    private struct FileID: Hashable {
        var device: UInt64
        var inode: UInt64
    }

    func write(to sink: any ByteSink) async throws {
        var links: [FileID: [UInt8]] = [:]
        if !prefix.isEmpty, !hasDirectory {
            var header = TarEntry(name: Array(prefix.utf8) + [UInt8(ascii: "/")], kind: .directory)
            header.mode = 0o755
            header.modified.seconds = epoch ?? 0
            try await sink.write(TarWriter.header(header, marksUTF8: true))
        }
        try await directory(path: [], links: &links, depth: 0, to: sink)
    }

    private func directory(
        path: [UInt8], links: inout [FileID: [UInt8]], depth: Int, to sink: any ByteSink
    ) async throws {
        try Task.checkCancellation()
        guard depth < Self.depthMax else {
            throw ExportError.file(Self.text(path), "directories are nested too deeply")
        }
        for name in try names(in: path) {
            let child = path.isEmpty ? name : path + [UInt8(ascii: "/")] + name
            if try await entry(child, links: &links, to: sink) {
                try await directory(path: child, links: &links, depth: depth + 1, to: sink)
            }
        }
    }

    /// Writes one entry; returns whether it is a directory.
    private func entry(
        _ path: [UInt8], links: inout [FileID: [UInt8]], to sink: any ByteSink
    ) async throws -> Bool {
        let full = Self.cPath(root, path)
        var status = stat()
        guard lstat(full, &status) == 0 else { throw Self.failure(path) }
        let archived = prefix.isEmpty ? path : Array(prefix.utf8) + [UInt8(ascii: "/")] + path
        guard var header = Self.header(archived, status) else { return false }
        header.uid = status.st_uid
        header.gid = status.st_gid
        header.modified.seconds = epoch ?? Int64(status.st_mtim.tv_sec)
        header.attributes = try Self.xattrs(full, path)
        if header.kind == .symlink { header.linkName = try Self.linkTarget(full, path) }
        let id = FileID(device: UInt64(status.st_dev), inode: UInt64(status.st_ino))
        // BuildKit 0.32 writes each name of a symbolic link by itself.
        if header.kind != .directory, header.kind != .symlink, status.st_nlink > 1 {
            if let first = links[id] {
                header.kind = .hardlink
                header.linkName = first
                header.size = 0
                header.attributes = []
            } else {
                links[id] = archived
            }
        }
        try await sink.write(TarWriter.header(header, marksUTF8: true))
        if header.kind == .file { try await content(full, path, size: header.size, to: sink) }
        return header.kind == .directory
    }

    /// Returns the header for a file's type; nil for sockets, which tar cannot store.
    private static func header(_ path: [UInt8], _ status: stat) -> TarEntry? {
        var header = TarEntry(name: path, kind: .file)
        header.mode = UInt16(status.st_mode & 0o7777)
        switch status.st_mode & S_IFMT {
        case S_IFDIR:
            header.name.append(UInt8(ascii: "/"))
            header.kind = .directory
        case S_IFREG: header.size = Int64(status.st_size)
        case S_IFLNK:
            header.kind = .symlink
            header.mode = 0o777
        case S_IFIFO: header.kind = .fifo
        case S_IFCHR, S_IFBLK:
            header.kind = status.st_mode & S_IFMT == S_IFCHR ? .characterDevice : .blockDevice
            header.major = DeviceNumber(status.st_rdev).major
            header.minor = DeviceNumber(status.st_rdev).minor
        default: return nil
        }
        return header
    }

    private func content(_ full: [CChar], _ path: [UInt8], size: Int64, to sink: any ByteSink) async throws {
        let file = try Self.open(full, O_RDONLY | O_NOFOLLOW, path)
        var offset: Int64 = 0
        while offset < size {
            let wanted = Int(min(Int64(Self.pieceBytes), size - offset))
            let piece = (try? file.bytes(at: offset, count: wanted, name: "")) ?? []
            guard !piece.isEmpty else { throw ExportError.file(Self.text(path), "the file is shorter than its size") }
            offset += Int64(piece.count)
            try await sink.write(piece)
        }
        let padding = TarWriter.padding(size)
        if !padding.isEmpty { try await sink.write(padding) }
    }

    private func names(in path: [UInt8]) throws -> [[UInt8]] {
        let directory = try Self.open(Self.cPath(root, path), O_RDONLY | O_DIRECTORY, path)
        do throws(SystemError) { return try DirectoryListing.names(rewinding: directory, shown: "") } catch {
            throw Self.failure(path, error.code)
        }
    }

    private static func open(_ full: [CChar], _ flags: Int32, _ path: [UInt8]) throws(ExportError) -> FileDescriptor {
        let number = Glibc.open(full, flags | O_CLOEXEC)
        guard number >= 0 else { throw failure(path) }
        return FileDescriptor(number)
    }

    private static func linkTarget(_ full: [CChar], _ path: [UInt8]) throws -> [UInt8] {
        var target: [CChar] = Array(repeating: 0, count: Int(PATH_MAX))
        let length: Int = readlink(full, &target, Int(PATH_MAX))
        guard length >= 0 else { throw failure(path) }
        return target.prefix(length).map { UInt8(bitPattern: $0) }
    }

    /// Reads a file's extended attributes, except those of overlayfs.
    private static func xattrs(_ full: [CChar], _ path: [UInt8]) throws -> [ExtendedAttribute] {
        var result: [ExtendedAttribute] = []
        for text in (try? ExtendedAttributes.names(at: full, shown: "")) ?? [] {
            let name = text.dropLast().map { UInt8(bitPattern: $0) }
            if name.starts(with: Array("trusted.overlay.".utf8)) { continue }
            do throws(SystemError) {
                guard let value = try ExtendedAttributes.value(of: text, at: full, shown: "") else { continue }
                result.append(ExtendedAttribute(name: name, value: value))
            } catch {
                throw failure(path, error.code)
            }
        }
        return result.sorted()
    }

    private static func cPath(_ root: String, _ path: [UInt8]) -> [CChar] {
        (Array(root.utf8) + [UInt8(ascii: "/")] + path).cString
    }

    private static func text(_ path: [UInt8]) -> String { "/" + String(decoding: path, as: UTF8.self) }

    private static func failure(_ path: [UInt8], _ code: Int32 = errno) -> ExportError {
        .file(text(path), String(cString: strerror(code)))
    }
}
