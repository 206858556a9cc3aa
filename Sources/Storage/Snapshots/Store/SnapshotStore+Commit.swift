package import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

extension SnapshotStore {
    /// Turns what was written to `work` into a layer, durable when this returns, and ends the snapshot.
    ///
    /// The root directory belongs to the layer when its mode, owner or attributes were changed; its time alone does not
    /// count. Sockets are dropped. Files that are `copied` are not read.
    /// - Returns: nil when nothing was changed.
    /// - Throws: `SnapshotError`; the snapshot is gone then too.
    package func commit(
        _ work: WorkSnapshot, knowing copied: CopiedContents = CopiedContents()
    ) throws -> LayerDescriptor? {
        precondition(work.close(), "a snapshot was committed twice or after it was discarded")
        // The bytes of a failed commit go at once: the disk may be full.
        var isEmptied = false
        defer {
            if isEmptied { sweeper.remove(work.directory) } else { FileTree.remove(work.directory) }
            unpin(work.pinned)
        }
        try OverlayMount.unmount(work.path)
        let lowers = try work.chain.layers.map { try self.manifest(of: $0.id) }
        var changes = try WrittenChanges(
            at: work.layer.contentPath, over: LayerStack(lowers[...]), knowing: copied, checksums: checksums)
        try changes.settleSockets()
        try changes.spellDeletions { try tree(of: work.chain) }
        try changes.dropUnchanged()
        var entries = changes.entries
        var comparable = work.rootEntry
        comparable.modified = changes.root.modified
        if comparable == changes.root {
            try LayerMaterializer.setMetadata(ofRoot: work.layer.contentPath, to: work.rootEntry)
        } else {
            var changed = changes.root
            changed.kind = .directory(isOpaque: false)
            try LayerMaterializer.setMetadata(ofRoot: work.layer.contentPath, to: changed)
            entries.append(changed)
        }
        isEmptied = entries.isEmpty
        guard !entries.isEmpty else { return nil }
        let manifest = try layerManifest(entries)
        try seal(work.layer, as: manifest, work.writes)
        isEmptied = true
        return LayerDescriptor(id: manifest.id, bytes: manifest.contentBytes)
    }

    /// The layer that changes nothing: what a step that wrote nothing adds, so that every step of an image's history has
    /// its layer.
    package func emptyLayer() throws -> LayerDescriptor {
        let manifest = try layerManifest([])
        if !contains(manifest.id) {
            let staging = try makeStaging()
            defer { staging.remove() }
            var builder = try LayerMaterializer(manifest, at: staging.layer.contentPath)
            try builder.finish()
            try seal(staging.layer, as: manifest, staging.writes)
        }
        return LayerDescriptor(id: manifest.id, bytes: manifest.contentBytes)
    }
}

/// A checked manifest, with the error of this module.
func layerManifest(_ entries: [LayerEntry]) throws(SnapshotError) -> LayerManifest {
    do throws(ManifestError) { return try LayerManifest(entries: entries) } catch { throw .manifest(error) }
}
