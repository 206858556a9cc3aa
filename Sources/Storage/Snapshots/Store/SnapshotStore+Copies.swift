package import ClusterModel
internal import Files
internal import Glibc
package import OCI
internal import Tasks
package import Transfer

/// Layers as snapshots of cache mounts.
///
/// Mounts are written in place, so they never share a file with a layer.
extension SnapshotStore {
    /// Stores a replica of a cache mount as a layer; a large one becomes durable shortly afterwards.
    ///
    /// Files that the store lacks are copied from `scans`. The caller must have pinned the layers that have the others.
    ///
    /// - Throws: `SnapshotError`, also if `isStopped` becomes true.
    package func store(
        _ replica: MountReplica, from scans: [DirectoryScan],
        isStopped: @escaping @Sendable () -> Bool
    ) throws -> LayerDescriptor {
        // The mount's directory has been charged for these files.
        let staged = try DiskWrite.$account.withValue(nil) { try StagedLayer(in: self) }
        defer { staged.remove() }
        let index = LayerEntry(path: MountReplica.indexName, mode: 0o600, kind: try staged.add(replica.encodedIndex))
        let whole = try layerManifest(replica.entries + [index])
        var sources = FileLocations()
        for scan in scans { sources.add(scan.files) }
        try staged.copyMissing(of: whole, from: sources, isStopped: isStopped)
        return try staged.seal(whole, defersSync: true)
    }

    /// Reads the replica stored in the layer of `whole`; the pinned layer `holder` contains at least its index file.
    ///
    /// - Throws: `SnapshotError.corruptLayer` if the index is missing, damaged or malformed.
    package func replica(of whole: LayerManifest, indexIn holder: Digest) throws -> MountReplica {
        guard case .file(let size, let content) = whole.entry(at: MountReplica.indexName)?.kind,
            size <= LayerManifest.encodedBytesMax
        else { throw SnapshotError.corruptLayer(holder, "the index of a cache mount is missing") }
        var index: [UInt8] = []
        try LayerFileReader(holder, in: self).read(
            MountReplica.indexName, size: size, content: content, range: 0..<size
        ) {
            index += $0
        }
        do { return try MountReplica(whole, index: index) } catch {
            throw SnapshotError.corruptLayer(holder, "the index of a cache mount is malformed: \(error)")
        }
    }

    /// Updates the directory at `path` from the tree `old` to that of a pinned layer, even while steps use it.
    ///
    /// `staging` is an empty directory on the same file system.
    ///
    /// - Returns: the digests of the files that were written.
    /// - Throws: `SnapshotError`, also if `isStopped` becomes true; `.corruptLayer` if a file of the layer is damaged.
    package func patch(
        _ path: String, from old: [LayerEntry], to layer: Digest, staging: String,
        isStopped: @escaping @Sendable () -> Bool
    ) throws -> FileDigests {
        let stored = try manifest(of: layer)
        let patch = try DirectoryPatch(
            of: path, from: layerManifest(old),
            to: layerManifest(stored.entries.filter { $0.path != MountReplica.indexName }))
        try LayerMaterializer(
            manifest: layerManifest(patch.staged), layer: layer, store: self,
            isStopped: isStopped
        ).make(in: staging)
        return try patch.apply(from: staging)
    }
}

extension LayerManifest {
    /// Whether the layer has the index file that `SnapshotStore.store` writes.
    var isMountSnapshot: Bool {
        entry(at: MountReplica.indexName).map { $0.mode == 0o600 && $0.modified == FileTime() } ?? false
    }
}

/// Like `layerManifest`, for entries that a build has chosen.
///
/// They must not have the ID of a cache mount's snapshot, which its mount removes when it has changed.
func buildLayerManifest(_ entries: [LayerEntry]) throws(SnapshotError) -> LayerManifest {
    let manifest = try layerManifest(entries)
    guard !manifest.isMountSnapshot else {
        throw .unsupported(path: display(MountReplica.indexName), "its name is reserved for cache mounts; rename it")
    }
    return manifest
}
