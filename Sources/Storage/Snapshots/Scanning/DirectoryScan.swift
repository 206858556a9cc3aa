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

    package let manifest: LayerManifest
    /// The digests for the next scan of the same directory, which then reads only changed files.
    package let digests: FileDigests
    let sockets: [[UInt8]]
    let files: FileLocations

    /// Scans a directory that nothing writes to; the limits are checked before any file is read.
    ///
    /// - Throws: `SnapshotError.unsupported` if a limit is exceeded or a layer cannot store a file; `.cancelled`.
    package init(
        of path: String, known: FileDigests, bytesMax: Int64 = .max, entriesMax: Int = .max,
        isStopped: @escaping @Sendable () -> Bool
    ) throws {
        var scanner = TreeScanner(form: .exact)
        scanner.known = known
        scanner.isStopped = isStopped
        scanner.rejectionReason = Self.rejectionReason(bytesMax: bytesMax, entriesMax: entriesMax)
        try scanner.scan(FileDescriptor.directory(path))
        var entries = scanner.entries
        entries[entries.count - 1].attributes.removeAll { $0.name.starts(with: Self.attributePrefix) }
        manifest = try layerManifest(entries)
        digests = scanner.digests
        sockets = scanner.sockets
        files = FileLocations(of: manifest, at: path)
        digests.waitUntilSettled()
    }

    private static func rejectionReason(bytesMax: Int64, entriesMax: Int) -> (LayerEntry) -> String? {
        var (bytesLeft, entriesLeft) = (bytesMax, entriesMax)
        return { entry in
            entriesLeft -= 1
            if case .file(let size, _) = entry.kind { bytesLeft -= size }
            if entry.path == LayerManifest.mountIndexName { return "its name is reserved for snapshots" }
            if bytesLeft < 0 { return "the directory exceeds the limit of \(bytesMax) bytes" }
            if entriesLeft <= 0 { return "the directory exceeds the limit of \(entriesMax) entries" }
            return nil
        }
    }
}

/// The paths of files outside the store, by content.
struct FileLocations: Sendable {
    private let root: String
    private var files: [ChunkedContent: [UInt8]] = [:]

    /// Lists the files of the tree at `root`.
    init(of manifest: LayerManifest, at root: String) {
        self.root = root
        for entry in manifest.entries {
            if case .file(_, let content) = entry.kind { files[content] = entry.path }
        }
    }

    /// Opens the file that had a content when it was scanned.
    func open(_ content: ChunkedContent, shown: [UInt8]) throws(SnapshotError) -> FileDescriptor {
        guard let path = files[content] else { throw .failed("open", display(shown), code: ENOENT) }
        return try FileDescriptor.directory(root).contents(beneath: path, isMount: true)
    }
}
