internal import Files
internal import Glibc
package import OCI
package import Transfer

/// The files of an evicted build context, which a later version of that context reuses instead of writing them again.
///
/// A file's metadata may be changed only if no other tree has a hard link to it. Unused files are removed after the
/// last reference is released.
package final class RecycledLayer: Sendable {
    /// Evicts a layer that nothing needs and returns its files; returns nil if the layer must stay.
    package typealias Provider = @Sendable (Digest) async -> RecycledLayer?

    /// The root of the files, in which the layer's paths are valid.
    package var contentPath: String { directory.contentPath }

    private let manifest: LayerManifest
    private let scratch: ScratchDirectory
    private var directory: LayerDirectory { LayerDirectory(path: scratch.path + "/layer") }

    /// Removes a layer from the store.
    ///
    /// - Throws: `SnapshotError`; `.layerInUse` if the layer is pinned, `.unknownLayer` if it is missing.
    package init(_ layer: Digest, from store: SnapshotStore) throws {
        store.waitForBackgroundCopies(from: layer)
        manifest = try store.manifest(of: layer)
        scratch = try ScratchDirectory(in: store)
        guard try store.detach(layer, to: directory.path) else { throw SnapshotError.unknownLayer(layer) }
        // Otherwise a power failure could restore the layer with changed files.
        try syncDirectory(store.root + "/layers", store.disk)
    }

    /// Returns the digests of the files that have a new time; whoever set it has verified their content.
    func digestsOfReusedFiles() throws(SnapshotError) -> FileDigests {
        var (finder, digests) = (EntryFinder(try FileDescriptor.directory(contentPath)), FileDigests())
        for entry in manifest.entries {
            guard case .file(let size, let content) = entry.kind,
                let stamp = try? FileDigests.Stamp(finder.entry(at: entry.path).status()), stamp.size == size,
                stamp.modified != [Int(entry.modified.seconds), Int(entry.modified.nanoseconds)]
            else { continue }
            digests[stamp] = content
        }
        return digests
    }

    /// Moves the files to `target`, which is missing or empty, and removes those that `manifest` cannot use.
    ///
    /// The manifest's directories stay, and those of its regular files that `keeps` accepts. Their metadata is not set.
    func move(
        to target: String, for manifest: LayerManifest, keeps: (LayerEntry, stat) throws(SnapshotError) -> Bool
    ) throws(SnapshotError) {
        let root = try FileDescriptor.directory(contentPath)
        var pending: [[UInt8]] = [[]]
        while let parent = pending.popLast() {
            let directory = try root.directory(beneath: parent)
            for name in try directory.names(display(parent)) {
                let path = parent.isEmpty ? name : parent + [UInt8(ascii: "/")] + name
                let status = try DirectoryEntry(directory: directory, name: name[...], path: path).status()
                let entry = manifest.entry(at: path)
                if status.isDirectory, entry?.isDirectory == true {
                    pending.append(path)
                    continue
                }
                if status.isRegularFile, let entry, case .file = entry.kind, try keeps(entry, status) { continue }
                try SnapshotError.converting(FileTree.remove(name.cString, in: directory, shown: display(path)))
            }
        }
        guard rename(contentPath, target) == 0 else { throw .last("rename", target) }
    }
}

extension LayerManifest {
    /// Whether the layer was imported from a directory, and has no metadata that its reuse would have to remove.
    package var isRecyclable: Bool {
        entries.first == SnapshotStore.defaultRoot && !isMountSnapshot
            && entries.allSatisfy { $0.attributes.isEmpty && $0.linkTarget == nil }
    }
}
