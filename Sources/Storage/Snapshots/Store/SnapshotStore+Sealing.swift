package import ClusterModel
internal import Files
internal import Glibc
package import OCI
internal import Tasks
internal import Transfer

/// Files that the node has hashed, and that nothing writes to any more.
struct NewFiles: Sendable {
    let root: String
    /// Their paths below `root`.
    var paths: [ChunkedContent: [UInt8]] = [:]
}

/// Atomic publication of layers.
extension SnapshotStore {
    /// Moves a layer's `new` files into the store, syncs them, and publishes its manifest from `directory`.
    ///
    /// Its other files must be leased, or belong to pinned layers. `writes` began before the files were written.
    /// Without it, the layer must be one that can be recreated, and many files are synced later.
    func seal(
        _ manifest: LayerManifest, in directory: LayerDirectory, new: NewFiles, _ writes: PendingWrites?,
        table: ChunkTable? = nil
    ) throws(SnapshotError) {
        guard !contains(manifest.id) else {
            DiskWrite.account?.used(path(of: manifest.id))
            return cache(manifest)
        }
        var (keys, moved, rest) = ([FileKey](), [(key: FileKey, size: Int64, path: [UInt8])](), new.paths)
        for entry in manifest.entries {
            guard case .file(_, let content) = entry.kind, let key = files.key(of: entry.kind) else { continue }
            keys.append(key)
            if let path = rest.removeValue(forKey: content) { moved.append((key, entry.kind.dataBytes, path)) }
        }
        do throws(SnapshotError) {
            let lease = FileStore.Lease(keys, in: files)
            defer { withExtendedLifetime(lease) {} }
            try makeDirectory(directory.path)
            // A pull has written it at its start.
            if access(directory.manifestPath, F_OK) != 0 { try directory.write(manifest) }
            try ChunkIndexFile.write(table ?? ChunkTable(manifest), to: directory.chunksPath)
            try files.insert(moved, from: new.root)
            try directory.markSealed()
            let unsynced = files.unsynced(among: keys)
            let isDurable = try sync(unsynced, of: directory, writes)
            if isDurable { files.markSynced(unsynced) }
            try publish(directory, as: manifest, isDurable: isDurable)
            if !isDurable { startWriteBack(of: manifest.id, files: unsynced) }
        } catch {
            // The disk may be full.
            files.release(moved.map(\.key))
            try? collectFiles()
            throw error
        }
        cache(manifest)
    }

    /// Syncs a layer's files and its directory, or else marks it as unsynced; returns which.
    private func sync(
        _ unsynced: Set<FileKey>, of directory: LayerDirectory, _ writes: PendingWrites?
    ) throws(SnapshotError) -> Bool {
        guard directory.unsyncedMark == nil else { return false }
        let manifest = try FileDescriptor.file(directory.manifestPath, O_RDONLY)
        manifest.startWriteback()
        guard unsynced.count <= LayerDirectory.filesSyncedSinglyMax, try files.sync(unsynced) else {
            if let writes { try writes.sync() } else { try directory.markUnsynced(disk) }
            return writes != nil
        }
        try manifest.sync(directory.manifestPath, disk)
        try syncDirectory(directory.path, disk)
        return true
    }

    /// Creates a layer from copies of a directory's files, without its sockets and its own metadata.
    package func importDirectory(_ path: String) throws -> LayerDescriptor {
        var scanner = TreeScanner(form: .plain)
        try scanner.scan(FileDescriptor.file(path, O_RDONLY | O_DIRECTORY))
        let (manifest, staged) = (try buildLayerManifest(scanner.entries.dropLast()), try StagedLayer(in: self))
        defer { staged.remove() }
        var sources = FileLocations()
        sources.add(manifest, at: path)
        try staged.copyMissing(of: manifest.entries, from: sources) { false }
        return try staged.seal(manifest)
    }

    // MARK: Unsynced layers

    /// Lists the layers that are not known to be on disk yet.
    package func unsyncedLayers() throws -> [Digest] {
        try list().filter { directory(of: $0).unsyncedMark != nil }
    }

    /// Checks the layers that an earlier process left unsynced; damaged ones become partial pulls.
    func recoverUnsynced(_ layers: [Digest]) throws {
        let (inspector, unsynced) = (LayerInspector(of: self), layers.filter { directory(of: $0).unsyncedMark != nil })
        // Without a reboot, the page cache still has everything that the earlier process wrote.
        for layer in unsynced where try contains(layer) && !directory(of: layer).isInPageCache() {
            try inspector.quarantineNow(layer)
        }
        if quarantineCount > 0 {
            // The files of a layer with a torn manifest, and of one that shared a torn file, were not verified.
            try files.releaseAll()
            try collectFiles()
        }
        for layer in unsynced {
            let keys = Set(try fileList(of: layer).files.map(\.key))
            files.markUnsynced(keys)
            startWriteBack(of: layer, files: keys)
        }
    }

    private func startWriteBack(of layer: Digest, files keys: Set<FileKey>) {
        guard let mark = directory(of: layer).unsyncedMark else { return }
        writeBack.start { [self] in
            // If the layer was removed, its files may have been collected and written again.
            if directory(of: layer).unsyncedMark == mark { files.markSynced(keys) }
            withRemovalsBlocked { directory(of: layer).removeMark(mark, disk) }
        }
    }
}
