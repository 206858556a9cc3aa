package import ClusterModel
internal import Files
internal import Glibc
package import OCI
package import Transfer

/// Layers as snapshots of cache mounts.
///
/// Mounts are written in place, so they never share a file with a layer.
extension SnapshotStore {
    /// Runs `body` with an empty directory on the store's file system, which is removed afterwards.
    package func withScratchDirectory<Value>(_ body: (_ path: String) throws -> Value) throws -> Value {
        let path = stagingPath()
        try makeDirectory(path)
        defer { FileTree.remove(path) }
        return try body(path)
    }

    /// Stores a replica of a cache mount as a layer; a large one becomes durable shortly afterwards.
    ///
    /// Files are hard-linked from the pinned `layers` where possible, and otherwise copied from `scans`.
    ///
    /// - Throws: `SnapshotError`, also if `isStopped` becomes true.
    package func store(
        _ replica: MountReplica, from layers: [Digest], and scans: [DirectoryScan],
        isStopped: @escaping @Sendable () -> Bool
    ) throws -> LayerDescriptor {
        try withScratchDirectory { scratch in
            let index = replica.encodedIndex
            let file = try FileDescriptor.create(scratch + "/index", content: index)
            let content = try FileContent.chunked(file, size: Int64(index.count), MountReplica.indexName)
            let entry = LayerEntry(
                path: MountReplica.indexName, mode: 0o600, kind: .file(size: Int64(index.count), content: content))
            let whole = try layerManifest(replica.entries + [entry])
            var copy = TreeCopy(manifest: whole, files: FileLocations(), isStopped: isStopped)
            copy.readsMount = !scans.isEmpty
            for scan in scans { copy.files.add(scan.files) }
            copy.files.add(content, at: Array("index".utf8), in: scratch)
            for layer in layers {
                copy.linkSources.append((try manifest(of: layer), contentPath(of: layer)))
                copy.files.add(try manifest(of: layer), at: contentPath(of: layer))
                invalidateDiskUsage(of: layer)
            }
            if !contains(whole.id) {
                let staging = try makeStaging()
                defer { staging.remove() }
                try copy.make(in: staging.layer.contentPath)
                try sealDeferringSync(staging.layer, as: whole)
            }
            return whole.layerDescriptor
        }
    }

    /// Reads the replica stored in the layer of `whole`; the pinned layer `holder` contains at least its index file.
    ///
    /// - Throws: `SnapshotError.corruptLayer` if the index is missing, damaged or malformed.
    package func replica(of whole: LayerManifest, indexIn holder: Digest) throws -> MountReplica {
        let path = contentPath(of: holder) + display(MountReplica.indexName)
        guard case .file(let size, let content) = whole.entry(at: MountReplica.indexName)?.kind,
            size <= LayerManifest.encodedBytesMax, let index = try readFile(path), index.count == size,
            try FileContent.chunked(.file(path, O_RDONLY), size: size, MountReplica.indexName) == content
        else {
            throw SnapshotError.corruptLayer(
                holder, "the index of a cache mount is missing or does not match its digest")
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
        var copy = TreeCopy(manifest: try layerManifest(patch.staged), files: FileLocations(), isStopped: isStopped)
        copy.files.add(stored, at: contentPath(of: layer))
        copy.verifiedLayer = layer
        try copy.make(in: staging)
        return try patch.apply(from: staging)
    }
}

extension LayerManifest {
    /// Whether the layer has the index file that `SnapshotStore.store` writes.
    ///
    /// The files of such a layer were copied after they were hashed, and a step may have changed them in between.
    var isMountSnapshot: Bool {
        entry(at: MountReplica.indexName).map { $0.mode == 0o600 && $0.modified == FileTime() } ?? false
    }
}

/// Like `layerManifest`, for entries that a build has chosen.
///
/// They must not have the ID of a cache mount's snapshot, because copies from a build's layer keep its digests.
func buildLayerManifest(_ entries: [LayerEntry]) throws(SnapshotError) -> LayerManifest {
    let manifest = try layerManifest(entries)
    guard !manifest.isMountSnapshot else {
        throw .unsupported(path: display(MountReplica.indexName), "its name is reserved for cache mounts; rename it")
    }
    return manifest
}
