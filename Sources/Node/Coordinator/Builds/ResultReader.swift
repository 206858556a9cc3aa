internal import ClusterModel
internal import Foundation
internal import GoFormats
internal import Interfaces
internal import OCI
internal import PathPatterns
internal import Snapshots
internal import Transfer

/// Reads files of a result whose layers are on this node.
///
/// Paths are resolved in the manifests, where a symbolic link cannot escape the snapshot. The path that is opened has
/// no links.
struct ResultReader: Sendable {
    /// The largest read for a client; a gRPC message is at most 16 MiB.
    static let fileBytesMax: Int64 = 15 << 20

    let snapshots: SnapshotStore

    /// Returns the verified bytes of a regular file.
    ///
    /// The error for more than `bytesMax` bytes ends with `remedy`.
    func readFile(
        _ path: String, range: Range<Int64>?, bytesMax: Int64 = fileBytesMax, remedy: String = "read it in ranges",
        of chain: LayerChain
    ) throws -> [UInt8] {
        let resolved = try resolve(path, verb: "open", in: chain)
        guard case .file(let size, _) = resolved.node.kind else {
            throw BuildError("read \(path): is not a regular file")
        }
        let length = Int64(size)
        let start = max(0, min(length, range?.lowerBound ?? 0))
        let end = max(start, min(length, range?.upperBound ?? length))
        guard end - start <= bytesMax else {
            throw BuildError("read \(path): \(end - start) bytes, at most \(bytesMax) are read at once; \(remedy)")
        }
        guard end > start else { return [] }
        return try LayerVerifier(of: snapshots).read(resolved.node, range: start..<end)
    }

    private func resolve(_ path: String, verb: String, in chain: LayerChain) throws -> MergedTree.Resolved {
        do {
            return try snapshots.tree(of: chain).resolve(Array(path.utf8), followsLast: true)
        } catch is TreeError {
            throw Self.notFound(verb, path)
        }
    }

    func stat(_ path: String, of chain: LayerChain) throws -> FileStat {
        let tree = try snapshots.tree(of: chain)
        let components = GoPath.components(path)
        guard let node = components.isEmpty ? tree.root : tree.lookup(path) else {
            throw Self.notFound("lstat", path)
        }
        return Self.stat(node, name: components.last ?? "/")
    }

    private static func notFound(_ verb: String, _ path: String) -> BuildError {
        var error = BuildError("\(verb) \(path): no such file or directory")
        error.isPathNotFound = true
        return error
    }

    func list(_ path: String, pattern: String?, of chain: LayerChain) throws -> [FileStat] {
        let directory = try resolve(path, verb: "readdir", in: chain)
        let matcher = try pattern.flatMap { $0.isEmpty ? nil : try GoPattern($0) }
        return directory.node.children.compactMap { child -> FileStat? in
            let name = String(decoding: child.name, as: UTF8.self)
            guard matcher?.matches(name) ?? true else { return nil }
            return Self.stat(child.node, name: name)
        }.sorted { $0.path < $1.path }
    }

    /// The newest modification time of a regular file, in seconds since 1970; nil if there is none.
    func newestFileTime(of chain: LayerChain) throws -> Int64? {
        var newest: Int64?
        var pending = [try snapshots.tree(of: chain).root]
        while let node = pending.popLast() {
            pending += node.children.map(\.node)
            guard case .file = node.kind else { continue }
            newest = max(newest ?? .min, node.entry.modified.seconds)
        }
        return newest
    }

    private static func stat(_ node: MergedTree.Node, name: String) -> FileStat {
        let entry = node.entry
        var stat = FileStat(path: name, mode: UInt32(entry.mode))
        stat.uid = entry.uid
        stat.gid = entry.gid
        stat.modified = entry.modified.nanosecondsSince1970
        for attribute in entry.attributes {
            stat.xattrs[String(decoding: attribute.name, as: UTF8.self)] = attribute.value
        }
        switch node.kind {
        case .directory: stat.mode |= S_IFDIR
        case .file(let size, _):
            stat.mode |= S_IFREG
            stat.size = Int64(size)
        case .symlink(let target):
            stat.mode |= S_IFLNK
            stat.linkName = String(decoding: target, as: UTF8.self)
            stat.size = Int64(target.count)
        case .characterDevice(let major, let minor):
            stat.mode |= S_IFCHR
            stat.deviceMajor = Int64(major)
            stat.deviceMinor = Int64(minor)
        case .blockDevice(let major, let minor):
            stat.mode |= S_IFBLK
            stat.deviceMajor = Int64(major)
            stat.deviceMinor = Int64(minor)
        case .fifo: stat.mode |= S_IFIFO
        case .hardlink, .whiteout: stat.mode |= S_IFREG
        }
        return stat
    }
}
