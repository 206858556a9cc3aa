internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// Files on the disk by their content.
struct FileLocations: Sendable {
    fileprivate var files: [ChunkedContent: (root: String, path: [UInt8])] = [:]

    mutating func add(_ content: ChunkedContent, at path: [UInt8], in root: String) { files[content] = (root, path) }

    /// Adds the files of the tree at `root`.
    mutating func add(_ manifest: LayerManifest, at root: String) {
        for entry in manifest.entries {
            if case .file(_, let content) = entry.kind { add(content, at: entry.path, in: root) }
        }
    }

    mutating func add(_ others: FileLocations) { files.merge(others.files) { _, other in other } }
}

/// Makes the tree of a manifest from other trees that have its files, on all processors.
struct TreeCopy: Sendable {
    /// Files that a thread takes at a time: neighbours share their open directory.
    private static let batch = 64

    let manifest: LayerManifest
    /// Has the content of all files of the manifest.
    var files: FileLocations
    let isStopped: @Sendable () -> Bool
    /// Trees whose files get a second name where they are equal in path, content and metadata.
    var linkSources: [(manifest: LayerManifest, path: String)] = []
    /// The layer that the files come from, if copies are to be hashed and compared with the manifest.
    var verifiedLayer: Digest?

    /// Fills the empty directory `path`, and gives it the metadata of the manifest's root.
    func make(in path: String) throws(SnapshotError) {
        var builder = try LayerMaterializer(manifest, at: path)
        try builder.makeDirectories()
        let count = manifest.entries.count
        try ParallelWork.forEach((count + Self.batch - 1) / Self.batch) { turn throws(SnapshotError) in
            guard !isStopped() else { throw .unsupported(path: path, "the operation was cancelled") }
            try makeFiles(manifest.entries[(turn * Self.batch)..<min(count, (turn + 1) * Self.batch)], in: path)
        }
        // Files have their metadata already.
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
            guard case .file(let size, let content) = entry.kind else { continue }
            if let linkSource = linkSources.first(where: { $0.manifest.entry(at: entry.path) == entry }),
                let parent = try? opened(linkSource.path).directory(beneath: split(entry.path).parent),
                (try? builder.link(parent, entry.path, as: entry)) != nil
            {
                continue
            }
            guard let source = files.files[content] else { throw .failed("open", entry.displayPath, code: ENOENT) }
            let from = try opened(source.root).file(beneath: source.path, O_RDONLY | O_NONBLOCK)
            let to = try builder.makeFile(entry)
            try FileContent.copy(from: from, to: to, size: size, entry.path)
            if let verifiedLayer, try FileContent.chunked(to, size: size, entry.path) != content {
                throw .corruptLayer(verifiedLayer, "\(entry.displayPath) does not match its digest")
            }
            try LayerMaterializer.setMetadata(of: entry, on: to, isNew: true)
        }
    }
}
