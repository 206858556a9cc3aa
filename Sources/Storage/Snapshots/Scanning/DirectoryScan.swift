internal import Files
internal import Glibc
internal import OCI
package import Transfer

/// The content of a cache mount's directory as a manifest, with the locations of its files.
///
/// Times, owners, attributes, hard links and whiteouts are included, also for the directory itself. Sockets are
/// omitted.
package struct DirectoryScan: Sendable {
    /// The prefix of the node's own attributes on the directory, which are not part of its content.
    private static let attributePrefix = Array("trusted.peerbuild.".utf8)
    /// The maximum number of scans of a directory in use; two equal scans in a row show a consistent state.
    private static let passesMax = 4

    package let manifest: LayerManifest
    /// The paths that were scanned; nil for the whole directory.
    package let paths: Set<[UInt8]>?
    /// The digests for the next scan of the same directory, which then reads only changed files.
    package let digests: FileDigests
    /// The device and inode numbers of its regular files.
    package let inodes: Set<SIMD2<UInt64>>
    let files: FileLocations

    /// Scans a directory; the limits are checked before any file is read.
    ///
    /// If steps may write to it meanwhile, `spool` names an empty directory that receives a copy of each file that is
    /// not `known`. Files that vanish during such a scan are omitted.
    ///
    /// `paths` limits the scan to the `TreeStatus.Changes` of a directory without writers, which needs only one pass.
    ///
    /// - Throws: `SnapshotError.unsupported` if a limit is exceeded, `isStopped` is true, or a layer cannot store a
    ///   file.
    package init(
        of path: String, only paths: Set<[UInt8]>? = nil, known: FileDigests, spool: String? = nil,
        bytesMax: Int64 = .max, entriesMax: Int = .max, isStopped: @escaping @Sendable () -> Bool
    ) throws {
        var (known, files, inodes) = (known, FileLocations(), Set<SIMD2<UInt64>>())
        var last: LayerManifest?
        for pass in 1...(spool == nil || paths != nil ? 1 : Self.passesMax) {
            var scanner = TreeScanner(form: .exact)
            (scanner.known, scanner.spool) = (known, spool.map { "\($0)/\(pass)" })
            scanner.filter = { path, _ in path != MountReplica.indexName && paths?.contains(path) != false }
            scanner.rejectionReason = Self.rejectionReason(bytesMax: bytesMax, entriesMax: entriesMax, isStopped)
            try scanner.scan(FileDescriptor.directory(path))
            var entries = scanner.entries
            entries[entries.count - 1].attributes.removeAll { $0.name.starts(with: Self.attributePrefix) }
            let manifest = try layerManifest(entries)
            if spool == nil { files.add(manifest, at: path) } else { files.add(scanner.spooled) }
            (known, inodes) = (scanner.settledDigests, scanner.digests.inodes)
            guard manifest != last else { break }
            last = manifest
        }
        if spool == nil { known.waitUntilSettled() }
        guard let last else { preconditionFailure("\(path) was not scanned") }
        (manifest, self.paths, digests, self.files, self.inodes) = (last, paths, known, files, inodes)
    }

    /// Returns the content of a small file that the scan has read; nil for other entries.
    package func content(of entry: LayerEntry) -> [UInt8]? {
        guard case .file(let size, let content) = entry.kind else { return nil }
        return size == 0 ? [] : try? files.open(content, shown: entry.path).readAll(bytesMax: Int(size), name: "")
    }

    private static func rejectionReason(
        bytesMax: Int64, entriesMax: Int, _ isStopped: @escaping @Sendable () -> Bool
    ) -> (LayerEntry) -> String? {
        var (bytesLeft, entriesLeft) = (bytesMax, entriesMax)
        return { entry in
            entriesLeft -= 1
            if case .file(let size, _) = entry.kind { bytesLeft -= size }
            if bytesLeft < 0 { return "the directory exceeds the limit of \(bytesMax) bytes" }
            if entriesLeft <= 0 { return "the directory exceeds the limit of \(entriesMax) entries" }
            return isStopped() ? "the operation was cancelled" : nil
        }
    }
}

/// The paths of files outside the store, by content.
struct FileLocations: Sendable {
    private var files: [ChunkedContent: (root: String, path: [UInt8])] = [:]

    mutating func add(_ content: ChunkedContent, at path: [UInt8], in root: String) { files[content] = (root, path) }

    /// Adds the files of the tree at `root`.
    mutating func add(_ manifest: LayerManifest, at root: String) {
        for entry in manifest.entries {
            if case .file(_, let content) = entry.kind { add(content, at: entry.path, in: root) }
        }
    }

    mutating func add(_ others: FileLocations) { files.merge(others.files) { _, other in other } }

    /// Opens the file that had a content when it was scanned.
    func open(_ content: ChunkedContent, shown: [UInt8]) throws(SnapshotError) -> FileDescriptor {
        guard let (root, path) = files[content] else { throw .failed("open", display(shown), code: ENOENT) }
        return try FileDescriptor.directory(root).contents(beneath: path, isMount: true)
    }
}
