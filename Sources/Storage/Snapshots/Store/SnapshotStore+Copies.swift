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
    /// Stores a scanned directory and the sources of its steps as a layer; a large one becomes durable shortly afterwards.
    ///
    /// `previous` is a pinned layer, whose files need no search in the store.
    ///
    /// - Throws: `SnapshotError`, also if `isStopped` becomes true.
    package func store(
        _ scan: DirectoryScan, _ sources: SourceHistory, after previous: Digest? = nil,
        isStopped: @escaping @Sendable () -> Bool
    ) throws -> LayerDescriptor {
        // The mount's directory has been charged for these files.
        let staged = try StagedLayer(in: self, chargedTo: .node)
        defer { staged.remove() }
        let index = LayerEntry(path: LayerManifest.mountIndexName, mode: 0o600, kind: try staged.add(sources.encoded))
        let whole = try layerManifest(scan.manifest.entries + [index])
        let stored = Set(previous.flatMap { try? manifest(of: $0) }?.entries.map(\.kind) ?? [])
        let changed = scan.manifest.entries.filter { !stored.contains($0.kind) }
        try staged.copyMissing(of: changed, from: scan.files, isStopped: isStopped)
        return try staged.seal(whole, defersSync: true)
    }

    /// Reads the sources in the pinned layer of a snapshot; they are empty if it is damaged or of another version.
    package func sources(in layer: Digest) -> SourceHistory {
        let name = LayerManifest.mountIndexName
        guard case .file(let size, let content)? = try? manifest(of: layer).entry(at: name)?.kind,
            size <= LayerManifest.encodedBytesMax
        else { return SourceHistory() }
        var index: [UInt8] = []
        try? LayerFileReader(layer, in: self).read(name, size: size, content: content, range: 0..<size) { index += $0 }
        return (try? SourceHistory(decoding: index)) ?? SourceHistory()
    }

    /// Makes the directory at `path`, which nothing uses, equal to the snapshot in a pinned layer.
    ///
    /// `staging` is an empty directory on the same file system. `known` are digests of the directory's present files.
    ///
    /// - Returns: the digests of its files.
    /// - Throws: `SnapshotError`, also if `isStopped` becomes true; `.corruptLayer` if a file of the layer is damaged.
    package func restore(
        _ path: String, from layer: Digest, known: FileDigests, staging: String,
        isStopped: @escaping @Sendable () -> Bool
    ) throws -> FileDigests {
        let old = try DirectoryScan(of: path, known: known, isStopped: isStopped)
        let new = try layerManifest(manifest(of: layer).entries.filter { $0.path != LayerManifest.mountIndexName })
        guard new.entry(at: [])?.isDirectory == true else { throw SnapshotError.corruptLayer(layer, "it has no root") }
        let patch = try DirectoryPatch(of: path, from: old.manifest, to: new)
        try LayerMaterializer(manifest: layerManifest(patch.staged), layer: layer, store: self, isStopped: isStopped)
            .make(in: staging)
        var digests = try patch.apply(from: staging, removing: old.sockets)
        digests.add(old.digests)
        return digests
    }
}

extension LayerManifest {
    /// The file in the root of a snapshot's layer that holds its `SourceHistory`; steps never see it.
    static let mountIndexName = Array(".peerbuild-mount-index".utf8)

    /// Whether the layer has the index file that `SnapshotStore.store` writes.
    var isMountSnapshot: Bool {
        entry(at: Self.mountIndexName).map { $0.mode == 0o600 && $0.modified == FileTime() } ?? false
    }
}

/// Like `layerManifest`, for entries that a build has chosen.
///
/// They must not have the ID of a cache mount's snapshot, which its mount removes when it has changed.
func buildLayerManifest(_ entries: [LayerEntry]) throws(SnapshotError) -> LayerManifest {
    let manifest = try layerManifest(entries)
    guard !manifest.isMountSnapshot else {
        throw .unsupported(
            path: display(LayerManifest.mountIndexName), "its name is reserved for cache mounts; rename it")
    }
    return manifest
}
