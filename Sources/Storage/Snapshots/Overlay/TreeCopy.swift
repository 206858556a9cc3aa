internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// The paths of files on disk, by content.
struct FileLocations: Sendable {
    fileprivate var files: [ChunkedContent: (root: String, path: [UInt8])] = [:]

    mutating func add(_ content: ChunkedContent, at path: [UInt8], in root: String) { files[content] = (root, path) }

    /// Adds the files of the tree at `root`.
    mutating func add(_ manifest: LayerManifest, at root: String) {
        for entry in manifest.entries {
            if case .file(_, let content) = entry.kind { add(content, at: entry.path, in: root) }
        }
    }

    /// Reads up to `size` bytes of the file with a content; nil if there is none.
    func read(_ content: ChunkedContent, size: Int64) -> [UInt8]? {
        guard let (root, path) = files[content] else { return nil }
        guard let file = try? FileDescriptor.directory(root).regularFile(beneath: path) else { return nil }
        return try? file.readAll(bytesMax: Int(size), name: root)
    }

    mutating func add(_ others: FileLocations) { files.merge(others.files) { _, other in other } }
}

/// Builds the tree of a manifest from other trees that contain its files, on all CPUs.
struct TreeCopy: Sendable {
    /// The number of files per work item; adjacent files share an open directory.
    private static let batch = 64

    let manifest: LayerManifest
    /// The sources for the content of all files in the manifest.
    var files: FileLocations
    let isStopped: @Sendable () -> Bool
    /// Trees whose files are hard-linked if path, content and metadata are equal.
    var linkSources: [(manifest: LayerManifest, path: String)] = []
    /// The source layer, if copies must be hashed and compared with the manifest.
    var verifiedLayer: Digest?
    /// The paths of the files to create, if the others exist already.
    var selection: Set<[UInt8]>?
    /// Whether some of `files` are in the directory of a cache mount.
    var readsMount = false

    /// Fills the empty directory `path`, and gives it the metadata of the manifest's root.
    func make(in path: String) throws(SnapshotError) {
        var builder = try LayerMaterializer(manifest, at: path)
        try builder.makeDirectories()
        let count = manifest.entries.count
        try ParallelWork.forEach((count + Self.batch - 1) / Self.batch) { turn throws(SnapshotError) in
            guard !isStopped() else { throw .unsupported(path: path, "the operation was cancelled") }
            try makeFiles(manifest.entries[(turn * Self.batch)..<min(count, (turn + 1) * Self.batch)], in: path)
        }
        // The files already have their metadata.
        try builder.finish { _ in true }
    }

    private func makeFiles(_ entries: ArraySlice<LayerEntry>, in path: String) throws(SnapshotError) {
        var builder = try LayerMaterializer(manifest, at: path)
        var roots: [String: FileDescriptor] = [:]
        func opened(_ root: String) throws(SnapshotError) -> FileDescriptor {
            if let known = roots[root] { return known }
            let directory = try FileDescriptor.directory(root)
            roots[root] = directory
            return directory
        }
        for entry in entries {
            guard case .file(let size, let content) = entry.kind, selection?.contains(entry.path) != false else {
                continue
            }
            if let linkSource = linkSources.first(where: { $0.manifest.entry(at: entry.path) == entry }),
                (try? builder.link(opened(linkSource.path).entry(beneath: entry.path), as: entry)) != nil
            {
                continue
            }
            guard let source = files.files[content] else { throw .failed("open", entry.displayPath, code: ENOENT) }
            let from = try opened(source.root).contents(beneath: source.path, isMount: readsMount)
            let to = try builder.makeFile(entry)
            try FileContent.copy(from: from, to: to, size: size, entry.path)
            if let verifiedLayer, try FileContent.chunked(to, size: size, entry.path) != content {
                throw .corruptLayer(verifiedLayer, "\(entry.displayPath) does not match its digest")
            }
            try LayerMaterializer.setMetadata(of: entry, on: to, isNew: true)
        }
    }
}
