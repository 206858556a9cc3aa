internal import Files
package import OCI
internal import Tasks
internal import Transfer

/// Atomic publication of layers.
extension SnapshotStore {
    /// Creates a staging directory for a new layer; the caller removes it.
    func makeStaging() throws(SnapshotError) -> StagedLayer {
        try StagedLayer(at: stagingPath(), writes: PendingWrites(in: root, writeBack))
    }

    /// Writes the manifest beside `fs` in `directory`, syncs everything, and moves it into the store.
    ///
    /// `writes` may be omitted only for a small layer, whose files are synced individually.
    func seal(
        _ directory: LayerDirectory, as manifest: LayerManifest, _ writes: PendingWrites? = nil
    ) throws(SnapshotError) {
        guard !contains(manifest.id) else {
            FileTree.remove(directory.path)
            DiskWrite.account?.used(path(of: manifest.id))
            cache(manifest)
            return
        }
        try directory.write(manifest)
        try ChunkIndexFile.write(ChunkTable(manifest), to: directory.chunksPath)
        if LayerDirectory.isSyncedSingly(manifest) {
            try directory.syncSingly(manifest, disk)
        } else {
            guard let writes else { preconditionFailure("layer \(manifest.id) is large and needs its pending writes") }
            try writes.sync(directory.path, disk)
        }
        try publish(directory, as: manifest)
        cache(manifest)
    }

    /// Moves a pulled layer into the store; a large one is synced later.
    func seal(_ pulled: PulledLayer) throws(SnapshotError) {
        let manifest = pulled.manifest
        guard !LayerDirectory.isSyncedSingly(manifest) else { return try seal(pulled.layer, as: manifest) }
        try publishUnsynced(pulled.layer, as: manifest, pulled.table)
    }

    /// Moves a layer that can be recreated into the store; a large one is synced later.
    func sealDeferringSync(_ directory: LayerDirectory, as manifest: LayerManifest) throws(SnapshotError) {
        guard !LayerDirectory.isSyncedSingly(manifest) else { return try seal(directory, as: manifest) }
        try directory.write(manifest)
        try directory.markUnsynced(disk)
        try publishUnsynced(directory, as: manifest, ChunkTable(manifest))
    }

    private func publishUnsynced(
        _ directory: LayerDirectory, as manifest: LayerManifest, _ table: ChunkTable
    ) throws(SnapshotError) {
        guard !contains(manifest.id) else { return cache(manifest) }
        try ChunkIndexFile.write(table, to: directory.chunksPath)
        try publish(directory, as: manifest, isDurable: false)
        cache(manifest)
        startWriteBack([manifest.id])
    }

    // MARK: Unsynced layers

    /// Lists the layers that are not known to be on disk yet.
    package func unsyncedLayers() throws -> [Digest] {
        try list().filter { directory(of: $0).unsyncedMark != nil }
    }

    /// Checks the layers that an earlier process left unsynced; damaged ones become partial pulls.
    func recoverUnsynced(_ layers: [Digest]) throws {
        let inspector = LayerInspector(of: self)
        var whole: [Digest] = []
        for layer in layers where directory(of: layer).unsyncedMark != nil {
            if let sources = directory(of: layer).markedSources {
                if try recoverCopy(into: layer, from: sources) { whole.append(layer) }
                continue
            }
            // Without a reboot, the page cache still has everything that the earlier process wrote.
            let damages = try directory(of: layer).isInPageCache() ? [] : inspector.verify(layer)
            if damages.isEmpty { whole.append(layer) } else { try inspector.quarantineUnpinned(damages) }
        }
        if !whole.isEmpty { startWriteBack(whole) }
    }

    private func startWriteBack(_ layers: [Digest]) {
        let items = layers.compactMap { layer in
            directory(of: layer).unsyncedMark.map { WriteBack.Item(layer: layer, mark: $0) }
        }
        writeBack.start(items) { [self] item in
            withRemovalsBlocked { directory(of: item.layer).removeMark(item.mark, disk) }
        }
    }
}

/// The staging directory of a new layer: `layer`, and `data` for file content until the tree is known.
struct StagedLayer: Sendable {
    private let path: String
    let writes: PendingWrites
    /// The bytes that are unpacked into it, until it is removed.
    let charged = DiskWrite()

    /// Creates the directories; any that a crash leaves are removed at the next start.
    init(at path: String, writes: PendingWrites) throws(SnapshotError) {
        self.writes = writes
        self.path = path
        for directory in [path, layer.path, layer.contentPath, path + "/data"] { try makeDirectory(directory) }
    }

    var layer: LayerDirectory { LayerDirectory(path: path + "/layer") }

    /// Returns the temporary path for the content of an archive entry.
    func filePath(_ number: Int) -> String { path + "/data/\(number)" }

    func remove() {
        FileTree.remove(path)
        charged.end()
    }
}
