package import ClusterModel
internal import ContentStore
internal import Files
internal import Glibc
package import OCI
internal import Synchronization
package import Tasks
package import Transfer

/// Files that the node has hashed, and that nothing writes to any more.
struct NewFiles: Sendable {
    let root: String
    /// Their paths below `root`.
    var paths: [ChunkedContent: [UInt8]] = [:]
    /// Whether `root` has nothing else that is needed, so that the store may take it whole.
    var isDisposable: Bool = false
}

/// Atomic publication of layers.
extension SnapshotStore {
    /// Fewer files become loose ones in less time than a directory takes to be collected.
    private static let filesMovedSinglyMax: Int = 1_000

    /// Moves a layer's `new` files into the store, syncs them, and publishes its manifest from `directory`.
    ///
    /// Its other files must be leased, or belong to pinned layers. `writes` began before the files were written.
    /// Without it, the layer must be one that can be recreated, and many files are synced later.
    func seal(
        _ manifest: LayerManifest, in directory: LayerDirectory, new: NewFiles, _ writes: PendingWrites?,
        table: ChunkTable? = nil, chargedTo account: (any DiskAccount)?
    ) throws(SnapshotError) {
        guard !contains(manifest.id) else {
            account?.used(path(of: manifest.id))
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
            if let writes, new.isDisposable, moved.count > Self.filesMovedSinglyMax {
                try files.insert(directory: new.root, with: moved, for: manifest.id, writes)
            } else {
                try files.insert(moved, from: new.root)
            }
            try directory.markSealed()
            let unsynced: Set<FileKey>? = try durability.sync(directory, files: keys, in: files, writes)
            try publish(directory, as: manifest, isDurable: unsynced == nil, chargedTo: account)
            if let unsynced { durability.syncLater(self.directory(of: manifest.id), files: unsynced, in: self) }
        } catch {
            // The disk may be full.
            files.release(moved.map(\.key))
            try? collectFiles()
            throw error
        }
        cache(manifest)
    }

    /// Moves a layer's directory into the store and, if `isDurable`, syncs the parent directory.
    ///
    /// An existing copy of the layer is kept.
    func publish(
        _ made: LayerDirectory, as manifest: LayerManifest, isDurable: Bool = true,
        chargedTo account: (any DiskAccount)?
    ) throws(SnapshotError) {
        let (layer, target) = (manifest.id, directory(of: manifest.id).path)
        var code = disk.rename(made.path, target)
        if code != 0, errno == ENOTEMPTY || errno == EEXIST {
            if contains(layer) {
                FileTree.remove(made.path)
                return
            }
            // The target was partly deleted by hand, since layers only ever appear complete.
            FileTree.remove(target)
            code = disk.rename(made.path, target)
        }
        guard code == 0 else { throw .last("rename", target) }
        account?.stored(target, bytes: manifest.contentBytes)
        state.withLock { if contains(layer) { $0.inventory.add(layer, bytes: manifest.dataBytes) } }
        if isDurable { try syncDirectory(root + "/layers", disk) }
    }

    /// Creates a layer from copies of a directory's files, without its sockets and its own metadata.
    package func importDirectory(_ path: String) throws -> LayerDescriptor {
        var scanner = TreeScanner(form: .plain)
        try scanner.scan(FileDescriptor.file(path, O_RDONLY | O_DIRECTORY))
        let (manifest, staged) = (
            try buildLayerManifest(scanner.entries.dropLast()), try StagedLayer(in: self, chargedTo: .node)
        )
        defer { staged.remove() }
        try staged.copyMissing(of: manifest.entries, from: FileLocations(of: manifest, at: path)) { false }
        return try staged.seal(manifest)
    }

    /// Creates a layer with only a copy of the file at `path`, which nothing writes to; `entry` makes its entry.
    package func importFile(
        _ path: String, chargedTo account: (any DiskAccount)?, as entry: (LayerEntry.Kind) -> LayerEntry
    ) throws -> LayerDescriptor {
        let source: FileDescriptor = try .file(path, O_RDONLY)
        guard let size = source.status?.st_size else { throw SnapshotError.last("fstat", path) }
        let staged: StagedLayer = try StagedLayer(in: self, chargedTo: account)
        defer { staged.remove() }
        let kind: LayerEntry.Kind = try staged.add(
            copyOf: source, size: Int64(size), shown: Array(path.utf8.dropFirst()))
        return try staged.seal(buildLayerManifest([entry(kind)]))
    }

    /// Lists the layers that are not known to be on disk yet.
    package func unsyncedLayers() throws -> [Digest] {
        try list().filter { !durability.isDurable(directory(of: $0)) }
    }
}
