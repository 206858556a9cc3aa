internal import Files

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
