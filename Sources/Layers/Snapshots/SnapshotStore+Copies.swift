internal import Files
internal import Glibc
package import OCI
package import Transfer

/// Layers as copies of directories whose files are written to in place: a directory never shares a file with a layer.
extension SnapshotStore {
    /// Bytes that `copyIn` has to write.
    package func bytesToCopy(_ scan: DirectoryScan, after previous: Digest?) -> Int64 {
        let old = previous.flatMap { try? manifest(of: $0) }
        return scan.manifest.entries.reduce(0) { sum, entry in
            guard case .file(let size, _) = entry.kind, old?.entry(at: entry.path) != entry else { return sum }
            return sum + size
        }
    }

    /// Makes the layer of a directory that has not changed since its scan; a large one is durable a little later.
    ///
    /// It shares unchanged files with the layer `previous`, which the caller has pinned.
    /// - Throws: `SnapshotError`, also once `isStopped`.
    package func copyIn(
        _ scan: DirectoryScan, after previous: Digest?, isStopped: @escaping @Sendable () -> Bool
    ) throws {
        try copyIn(scan.manifest, from: scan.path, after: previous, isStopped: isStopped)
    }

    /// Makes the layer of a manifest from the files in `source`, which may lack those that `previous` has unchanged.
    ///
    /// In all else as for a scan.
    package func copyIn(
        _ whole: LayerManifest, from source: String, after previous: Digest?, isStopped: @escaping @Sendable () -> Bool
    ) throws {
        guard !contains(whole.id) else { return }
        let staging = try makeStaging()
        defer { staging.remove() }
        var copy = TreeCopy(manifest: whole, source: source, isStopped: isStopped)
        if let previous, let old = try? manifest(of: previous) {
            copy.donor = (old, contentPath(of: previous))
            noteLinks(to: previous)
        }
        try copy.make(in: staging.layer.contentPath)
        try sealSoon(staging.layer, as: whole)
    }

    /// Copies a layer that the caller has pinned into the empty directory `path`.
    ///
    /// Equal files of the directory `old` get a name there instead, so the caller has to remove that one.
    /// - Throws: `SnapshotError`, also once `isStopped`; `.corruptLayer` if it `verifies` and a file has other bytes.
    package func copyOut(
        _ layer: Digest, to path: String, reusing old: DirectoryScan?, verifies: Bool,
        isStopped: @escaping @Sendable () -> Bool
    ) throws {
        var copy = TreeCopy(manifest: try manifest(of: layer), source: contentPath(of: layer), isStopped: isStopped)
        copy.donor = old.map { ($0.manifest, $0.path) }
        copy.verifies = verifies
        try copy.make(in: path)
    }

    /// The digests of a copy of `layer` at `path` that nobody has written to yet; reads no file.
    package func digests(ofCopy path: String, of layer: Digest) throws -> FileDigests {
        let root = try FileDescriptor.directory(path)
        var digests = FileDigests()
        for entry in try manifest(of: layer).entries {
            guard case .file(_, let content) = entry.kind else { continue }
            var status = stat()
            guard withCPath(entry.path, { fstatat(root.number, $0, &status, AT_SYMLINK_NOFOLLOW) }) == 0 else {
                throw SnapshotError.last("fstatat", entry.displayPath)
            }
            digests[FileDigests.Stamp(status)] = content
        }
        return digests
    }
}
