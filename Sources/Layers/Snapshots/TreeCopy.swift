internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// Makes the tree of a manifest from another tree that has its files, on all processors.
struct TreeCopy: Sendable {
    /// Files that a thread takes at a time: neighbours share their open directory.
    private static let batch = 64

    let manifest: LayerManifest
    /// A directory that has all files of the manifest.
    let source: String
    let isStopped: @Sendable () -> Bool
    /// A tree whose files get a second name where they are equal in path, content and metadata.
    var donor: (manifest: LayerManifest, path: String)?
    /// Whether copied files are hashed and compared with the manifest.
    var verifies = false

    /// Fills the empty directory `path`, and gives it the metadata of the manifest's root.
    func make(in path: String) throws(SnapshotError) {
        var builder = try LayerMaterializer(manifest, at: path)
        try builder.makeDirectories()
        let count = manifest.entries.count
        try ParallelWork.forEach((count + Self.batch - 1) / Self.batch) { turn throws(SnapshotError) in
            guard !isStopped() else { throw .unsupported(path: path, "the work was stopped") }
            try makeFiles(manifest.entries[(turn * Self.batch)..<min(count, (turn + 1) * Self.batch)], in: path)
        }
        // Files have their metadata already.
        try builder.finish { _ in true }
    }

    private func makeFiles(_ entries: ArraySlice<LayerEntry>, in path: String) throws(SnapshotError) {
        var builder = try LayerMaterializer(manifest, at: path)
        let sourceRoot = try FileDescriptor.directory(source)
        let donorRoot = donor.flatMap { try? FileDescriptor.directory($0.path) }
        for entry in entries {
            guard case .file(let size, let content) = entry.kind else { continue }
            if donor?.manifest.entry(at: entry.path) == entry,
                let parent = try? donorRoot?.directory(beneath: split(entry.path).parent),
                (try? builder.link(parent, entry.path, as: entry)) != nil
            {
                continue
            }
            let from = try sourceRoot.file(beneath: entry.path, O_RDONLY | O_NONBLOCK)
            let to = try builder.makeFile(entry)
            try FileContent.copy(from: from, to: to, size: size, entry.path)
            if verifies, try FileContent.chunked(to, size: size, entry.path) != content {
                throw .corruptLayer(manifest.id, "\(entry.displayPath) has other bytes")
            }
            try LayerMaterializer.setMetadata(of: entry, on: to, isOurs: true)
        }
    }
}
