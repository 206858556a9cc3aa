package import ClusterModel
internal import Files
internal import OCI
internal import Transfer

extension SnapshotStore {
    /// Mounts a writable snapshot on top of `chain`.
    ///
    /// End it with `commit` or `discard`. A snapshot for a step names the path that the step sees as `mounted`, with
    /// the effect that `view` describes.
    ///
    /// - Throws: `SnapshotError` if a layer is missing, the disk is full or the mount fails.
    package func prepare(over chain: LayerChain, mounted: [UInt8]? = nil) throws -> ActiveSnapshot {
        let stack = try DerivedSnapshots(in: self).stackable(chain)
        let pinned = chain.layers.map(\.id) + stack
        try pin(pinned)
        let relative = "work/\(nextNumber())"
        let directory = root + "/" + relative
        do {
            try waitForFiles(of: stack)
            let (rootEntry, writes) = (try rootEntry(of: chain), try beginWrites())
            try makeDirectory(directory)
            for name in ["layer", "layer/fs", "work", "merged"] { try makeDirectory(directory + "/" + name) }
            let layers = try directories(of: stack, mounted: mounted, in: relative)
            try LayerMaterializer.setMetadata(ofRoot: directory + "/layer/fs", to: rootEntry)
            if layers.isEmpty {
                // overlayfs requires a lower directory, and scratch has none.
                try makeDirectory(directory + "/empty")
            }
            try mount(layers.isEmpty ? [relative + "/empty"] : layers, in: relative, isWritable: true)
            return ActiveSnapshot(
                chain: chain, directory: directory, rootEntry: rootEntry, pinned: pinned, writes: writes)
        } catch {
            release(directory, pinned)
            throw error
        }
    }

    /// Discards a writable snapshot and its changes; it has no effect after `commit`.
    package func discard(_ work: ActiveSnapshot) {
        if work.close() { release(work.directory, work.pinned) }
    }

    /// Mounts an overlay at `merged` in a snapshot's directory.
    ///
    /// All paths are relative to `root`; `lowers` starts with the uppermost.
    private func mount(_ lowers: [String], in directory: String, isWritable: Bool) throws(SnapshotError) {
        try SnapshotError.converting(
            MountTable.mountOverlay(
                base: root, lowers: lowers, upper: isWritable ? directory + "/layer/fs" : nil,
                work: isWritable ? directory + "/work" : nil, target: directory + "/merged", links: directory + "/links"
            ))
    }

    /// Unmounts and removes a snapshot's directory as far as it exists, and unpins its layers.
    private func release(_ directory: String, _ pinned: [Digest]) {
        try? MountTable.unmount(directory + "/merged")
        // Files that cannot be removed, such as those of a lazily unmounted overlay, are removed at the next start.
        FileTree.remove(directory)
        unpin(pinned)
    }

    /// Returns a read-only snapshot of `chain`.
    ///
    /// A snapshot for a step names the path that the step sees as `mounted`; an empty one is the root. The files there
    /// then have no hard links outside the snapshot, and other paths may be missing.
    ///
    /// - Throws: `SnapshotError` if a layer is missing, the disk is full or the mount fails.
    package func view(of chain: LayerChain, mounted: [UInt8]? = nil) throws -> ViewSnapshot {
        let stack = try DerivedSnapshots(in: self).stackable(chain)
        let pinned = chain.layers.map(\.id) + stack
        try pin(pinned)
        let relative = "work/\(nextNumber())"
        let directory = root + "/" + relative
        do {
            try waitForFiles(of: stack)
            let rootEntry = try rootEntry(of: chain)
            let top = try stack.last.map { try manifest(of: $0) }
            // If a manifest lacks the root, that of its directory comes from whichever chain the layer was made on.
            let needsRoot = top?.entries.first?.path.isEmpty != true
            let isPlain =
                stack.count == 1 && !needsRoot
                && top.map { $0.deletions.isEmpty && !Self.hasEscapedAttributes($0) } == true
            // A step always gets a read-only mount, because the runtime creates mount points in what it is given.
            if isPlain, mounted == nil {
                return ViewSnapshot(path: contentPath(of: stack[0]), chain: chain) { [self] in unpin(pinned) }
            }
            try makeDirectory(directory)
            var layers = try directories(of: stack, mounted: mounted, in: relative)
            for name in ["empty", "merged"] { try makeDirectory(directory + "/" + name) }
            try LayerMaterializer.setMetadata(ofRoot: directory + "/empty", to: rootEntry)
            if !layers.isEmpty {
                // The empty directory provides the root's metadata, or the second lower directory that overlayfs
                // requires.
                if needsRoot || layers.count == 1 { layers.insert(relative + "/empty", at: 0) }
                try mount(layers, in: relative, isWritable: false)
            }
            let path = directory + (layers.isEmpty ? "/empty" : "/merged")
            return ViewSnapshot(path: path, chain: chain) { [self] in release(directory, pinned) }
        } catch {
            release(directory, pinned)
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
            guard var first = try manifest(of: layer.id).entries.first, first.path.isEmpty else { continue }
            first.kind = .directory(isOpaque: false)
            return first
        }
        return Self.defaultRoot
    }

    /// Returns the layers' directories relative to `root`, uppermost first.
    ///
    /// With `mounted`, a context that shares its files is replaced by a copy in the snapshot's `directory`.
    private func directories(of layers: [Digest], mounted: [UInt8]?, in directory: String) throws -> [String] {
        try layers.enumerated().reversed().map { position, layer in
            let copy = "\(directory)/copy\(position)"
            // Another layer may have a symbolic link on the path.
            let selector = layers.count == 1 ? mounted : mounted.map { _ in [] }
            guard let selector, try copyIfShared(layer, selector: selector, to: root + "/" + copy) else {
                return "layers/\(layer.hex)/fs"
            }
            return copy
        }
    }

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
        try SnapshotError.converting(MountTable.unmount(work.path))
        let lowers = LayerStack(try work.chain.layers.map { try self.manifest(of: $0.id) }[...])
        let background = copied.deferred.flatMap { allowsInBackground($0, over: lowers) ? $0 : nil }
        var changes = try UpperDirectoryDiff(
            at: work.layer.contentPath, over: lowers, knowing: copied, checksums: checksums, writeBack: writeBack,
            deferredWrites: background == nil ? work.writes : nil)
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
        let manifest = try buildLayerManifest(entries)
        if let background {
            try seal(work, as: manifest, completing: background)
        } else {
            try seal(work.layer, as: manifest, work.writes)
        }
        isEmptied = true
        return manifest.layerDescriptor
    }

    /// Returns the empty layer, which a step without changes adds so that every history entry has a layer.
    package func emptyLayer() throws -> LayerDescriptor { try DerivedSnapshots(in: self).build([]) { _ in nil } }
}

extension LayerManifest {
    var layerDescriptor: LayerDescriptor { LayerDescriptor(id: id, bytes: contentBytes) }
}

/// Creates and validates a manifest, converting the error to `SnapshotError`.
func layerManifest(_ entries: [LayerEntry]) throws(SnapshotError) -> LayerManifest {
    do throws(ManifestError) { return try LayerManifest(entries: entries) } catch { throw .manifest(error) }
}
