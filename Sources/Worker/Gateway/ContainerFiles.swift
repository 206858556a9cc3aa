internal import Files
internal import Glibc
internal import GoFormats
internal import Interfaces
internal import PathPatterns

/// Reads a mount of a gateway container while its processes may modify it; no path or link escapes the mount.
struct ContainerFiles {
    /// The maximum size of one read, because a gRPC message is limited to 16 MiB.
    static let fileBytesMax: Int64 = 15 << 20
    /// The maximum number of entries in a directory listing.
    static let entriesMax = 64 << 10

    let tree: RootedTree

    func readFile(_ path: String, range: Range<Int64>?) throws -> [UInt8] {
        let file = try opened(path, O_RDONLY | O_NONBLOCK | O_NOCTTY, verb: "open")
        guard let status = file.status, status.isRegularFile else {
            throw BuildError("read \(path): is not a regular file")
        }
        let length = Int64(status.st_size)
        let start = max(0, min(length, range?.lowerBound ?? 0))
        let end = max(start, min(length, range?.upperBound ?? length))
        guard end - start <= Self.fileBytesMax else {
            throw BuildError("read \(path): \(end - start) bytes, at most \(Self.fileBytesMax) are read at once")
        }
        // The result is shorter if the file was truncated concurrently.
        return try file.bytes(at: start, count: Int(end - start), name: path)
    }

    /// Returns the status of a path; a link is followed if its target exists in this mount.
    func stat(_ path: String) throws -> FileStat {
        for followsLast in [true, false] {
            guard let location = try? tree.resolve(path, followsLast: followsLast), location.exists else { continue }
            if let found = stat(at: location, name: GoPath.components(path).last ?? "/") { return found }
        }
        throw BuildError("stat \(path): no such file or directory")
    }

    func list(_ path: String, pattern: String?) throws -> [FileStat] {
        let matcher = try pattern.flatMap { $0.isEmpty ? nil : try GoPattern($0) }
        let directory = try opened(path, O_RDONLY | O_DIRECTORY, verb: "readdir")
        guard let location = try? tree.resolve(path) else {
            throw BuildError("readdir \(path): no such file or directory")
        }
        let names = try DirectoryListing.names(in: directory, shown: path)
        guard names.count <= Self.entriesMax else {
            throw BuildError("readdir \(path): \(names.count) entries, at most \(Self.entriesMax) are listed")
        }
        return names.compactMap { name in
            let text = String(decoding: name, as: UTF8.self)
            guard matcher?.matches(text) ?? true else { return nil }
            var entry = location.appending(name)
            entry.existing = entry.components.count
            return stat(at: entry, name: text)
        }
    }

    private func opened(_ path: String, _ flags: Int32, verb: String) throws -> FileDescriptor {
        do { return try tree.open(path.isEmpty ? "/" : path, flags) } catch {
            throw BuildError("\(verb) \(path): \(String(cString: strerror(error.code)).lowercased())")
        }
    }

    private func stat(at location: RootedTree.Location, name: String) -> FileStat? {
        guard let status = tree.status(location) else { return nil }
        var result = FileStat(path: name, mode: status.st_mode, size: Int64(status.st_size))
        result.uid = status.st_uid
        result.gid = status.st_gid
        result.modified = Int64(
            clamping: Int128(status.st_mtim.tv_sec) * 1_000_000_000 + Int128(status.st_mtim.tv_nsec))
        if status.fileType == S_IFLNK {
            let target = try? tree.readLink(location)
            result.linkName = String(decoding: target ?? [], as: UTF8.self)
        }
        return result
    }
}
