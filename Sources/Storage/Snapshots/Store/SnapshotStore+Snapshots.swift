package import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

extension SnapshotStore {
    /// Mounts a writable snapshot on top of `chain`.
    ///
    /// End it with `commit` or `discard`.
    ///
    /// - Throws: `SnapshotError` if a layer is missing, the disk is full or the mount fails.
    package func prepare(over chain: LayerChain) throws -> ActiveSnapshot {
        let stack = try DerivedSnapshots(in: self).stackable(chain)
        let layers = Self.directories(stack)
        let pinned = chain.layers.map(\.id) + stack
        try pin(pinned)
        let relative = "work/\(nextNumber())"
        let directory = root + "/" + relative
        do {
            let (rootEntry, writes) = (try rootEntry(of: chain), try beginWrites())
            try makeDirectory(directory)
            for name in ["layer", "layer/fs", "work", "merged"] { try makeDirectory(directory + "/" + name) }
            try LayerMaterializer.setMetadata(ofRoot: directory + "/layer/fs", to: rootEntry)
            if layers.isEmpty {
                // overlayfs requires a lower directory, and scratch has none.
                try makeDirectory(directory + "/empty")
            }
            try OverlayMount.mount(
                base: root, lowers: layers.isEmpty ? [relative + "/empty"] : layers, upper: relative + "/layer/fs",
                work: relative + "/work", target: relative + "/merged", links: relative + "/links")
            return ActiveSnapshot(
                path: directory + "/merged", chain: chain, directory: directory, rootEntry: rootEntry, pinned: pinned,
                writes: writes)
        } catch {
            FileTree.remove(directory)
            unpin(pinned)
            throw error
        }
    }

    /// Discards a writable snapshot and its changes; it has no effect after `commit`.
    package func discard(_ work: ActiveSnapshot) {
        guard work.close() else { return }
        try? OverlayMount.unmount(work.path)
        // Files that cannot be removed, such as those of a lazily unmounted overlay, are removed at the next start.
        FileTree.remove(work.directory)
        unpin(work.pinned)
    }

    /// Returns a read-only snapshot of `chain`.
    ///
    /// - Throws: `SnapshotError` if a layer is missing, the disk is full or the mount fails.
    package func view(of chain: LayerChain) throws -> ViewSnapshot {
        let stack = try DerivedSnapshots(in: self).stackable(chain)
        var layers = Self.directories(stack)
        let pinned = chain.layers.map(\.id) + stack
        try pin(pinned)
        do {
            let rootEntry = try rootEntry(of: chain)
            let top = try stack.last.map { try manifest(of: $0) }
            let needsRoot = top.map { $0.entries.first?.path.isEmpty != true && rootEntry != Self.defaultRoot } ?? true
            if layers.count == 1, !needsRoot, let top, top.deletions.isEmpty, !Self.hasEscapedAttributes(top) {
                return ViewSnapshot(path: root + "/" + layers[0], chain: chain) { [self] in unpin(pinned) }
            }
            let relative = "work/\(nextNumber())"
            let directory = root + "/" + relative
            let end: @Sendable () -> Void = { [self] in
                try? OverlayMount.unmount(directory + "/merged")
                FileTree.remove(directory)
                unpin(pinned)
            }
            do {
                try makeDirectory(directory)
                for name in ["empty", "merged"] { try makeDirectory(directory + "/" + name) }
                try LayerMaterializer.setMetadata(ofRoot: directory + "/empty", to: rootEntry)
                guard !layers.isEmpty else {
                    return ViewSnapshot(path: directory + "/empty", chain: chain, end: end)
                }
                // The empty directory provides the root's metadata, or the second lower directory that overlayfs
                // requires.
                if needsRoot || layers.count == 1 { layers.insert(relative + "/empty", at: 0) }
                try OverlayMount.mount(
                    base: root, lowers: layers, upper: nil, work: nil, target: relative + "/merged",
                    links: relative + "/links")
            } catch {
                FileTree.remove(directory)
                throw error
            }
            return ViewSnapshot(path: directory + "/merged", chain: chain, end: end)
        } catch {
            unpin(pinned)
            throw error
        }
    }

    private static func hasEscapedAttributes(_ manifest: LayerManifest) -> Bool {
        let names = AttributeNames.current
        return names.isRootless && manifest.entries.contains { $0.attributes.contains { names.isEscaped($0.name) } }
    }

    /// The root directory's metadata if no layer specifies it.
    static let defaultRoot = LayerEntry(path: [], mode: 0o755, kind: .directory(isOpaque: false))

    /// Returns the root directory's metadata from the uppermost layer that specifies it.
    func rootEntry(of chain: LayerChain) throws -> LayerEntry {
        for layer in chain.layers.reversed() {
            guard let first = try manifest(of: layer.id).entries.first, first.path.isEmpty else { continue }
            return LayerEntry(
                path: [], mode: first.mode, uid: first.uid, gid: first.gid, modified: first.modified,
                attributes: first.attributes, kind: .directory(isOpaque: false))
        }
        return Self.defaultRoot
    }

    /// Returns the layers' directories relative to `root`, uppermost first.
    private static func directories(_ layers: [Digest]) -> [String] { layers.reversed().map { "layers/\($0.hex)/fs" } }

    /// Turns the changes in `work` into a durable layer, and ends the snapshot.
    ///
    /// The root directory is part of the layer if its mode, owner or attributes changed; its time alone does not count.
    /// Sockets are dropped. Files listed in `copied` are not read.
    ///
    /// - Returns: nil if nothing changed.
    /// - Throws: `SnapshotError`; the snapshot is then removed too.
    package func commit(
        _ work: ActiveSnapshot, knowing copied: CopiedContents = CopiedContents()
    ) throws -> LayerDescriptor? {
        precondition(work.close(), "a snapshot was committed twice or after it was discarded")
        // The data of a failed commit is removed synchronously, because the disk may be full.
        var isEmptied = false
        defer {
            if isEmptied { backgroundRemover.remove(work.directory) } else { FileTree.remove(work.directory) }
            unpin(work.pinned)
        }
        try OverlayMount.unmount(work.path)
        let lowers = try work.chain.layers.map { try self.manifest(of: $0.id) }
        var changes = try UpperDirectoryDiff(
            at: work.layer.contentPath, over: LayerStack(lowers[...]), knowing: copied, checksums: checksums)
        try changes.removeSockets()
        try changes.expandOpaqueDirectories { try tree(of: work.chain) }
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

    /// Returns the empty layer, which a step without changes adds so that every history entry has a layer.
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

/// Creates and validates a manifest, converting the error to `SnapshotError`.
func layerManifest(_ entries: [LayerEntry]) throws(SnapshotError) -> LayerManifest {
    do throws(ManifestError) { return try LayerManifest(entries: entries) } catch { throw .manifest(error) }
}
