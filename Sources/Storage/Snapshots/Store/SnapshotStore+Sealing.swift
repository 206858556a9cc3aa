internal import Files
package import OCI
internal import Transfer

/// How a layer comes into its place: whole and under its own name, or not at all.
extension SnapshotStore {
    /// A new directory for a layer that is being made; the caller removes it.
    func makeStaging() throws(SnapshotError) -> StagedLayer {
        try StagedLayer(at: stagingPath(), writes: PendingWrites(in: root, writeBack))
    }

    /// Writes the manifest beside `fs` in `directory`, makes all durable and moves it into place.
    ///
    /// Only a small layer, whose files are synced one by one, may come without its `writes`.
    func seal(
        _ directory: LayerDirectory, as manifest: LayerManifest, _ writes: PendingWrites? = nil
    ) throws(SnapshotError) {
        guard !contains(manifest.id) else {
            FileTree.remove(directory.path)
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

    /// Moves a layer that has come from peers into place; a large one is written back to the disk later.
    func seal(_ pulled: PulledLayer) throws(SnapshotError) {
        let manifest = pulled.manifest
        guard !LayerDirectory.isSyncedSingly(manifest) else { return try seal(pulled.layer, as: manifest) }
        try publishUnsynced(pulled.layer, as: manifest, pulled.table)
    }

    /// Moves a layer that can be made again into place; a large one is written back to the disk later.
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

    // MARK: Layers that are not on the disk yet

    /// Layers that are not known to be on the disk yet.
    package func unsyncedLayers() throws -> [Digest] {
        try list().filter { directory(of: $0).unsyncedMark != nil }
    }

    /// Looks after what an earlier process had not seen reach the disk: damaged layers go back to where pulls go on.
    func recoverUnsynced(_ layers: [Digest]) throws {
        let inspector = LayerInspector(of: self)
        var whole: [Digest] = []
        for layer in layers where directory(of: layer).unsyncedMark != nil {
            // The same kernel still has what the process before this one wrote.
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

/// A layer that is being made, in a directory of its own: `layer` beside `data`, where files wait until the whole is known.
struct StagedLayer: Sendable {
    private let path: String
    let writes: PendingWrites

    /// Makes the directories; what a process leaves there is removed at the next start.
    init(at path: String, writes: PendingWrites) throws(SnapshotError) {
        self.writes = writes
        self.path = path
        for directory in [path, layer.path, layer.contentPath, path + "/data"] { try makeDirectory(directory) }
    }

    var layer: LayerDirectory { LayerDirectory(path: path + "/layer") }

    /// Where the file of an archive's member waits.
    func filePath(_ number: Int) -> String { path + "/data/\(number)" }

    func remove() { FileTree.remove(path) }
}
