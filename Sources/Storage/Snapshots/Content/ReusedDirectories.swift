internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Transfer

/// The directories that a layer has in common with a retired one, each of which moves with a single rename.
///
/// After an edit, a new layer thus creates only the directories on the paths to the changes.
struct ReusedDirectories {
    private let source: UnpackedLayer
    private let sourceRoot: FileDescriptor
    private let manifest: LayerManifest
    private let files: FileStore
    /// The directories in or below which something differs; the root is always one of them.
    private var changed: Set<ArraySlice<UInt8>> = [[]]

    /// Claims the retired directory that has most of the files of `target`, until `release`; nil if there is none.
    init?(for target: UnpackedLayer, with manifest: LayerManifest, in store: SnapshotStore) {
        let holders: [UnpackedLayer] = target.sample.keys.flatMap { store.files.places(of: $0).map(\.unpacked) }
            // A step's files may have blocks that their manifest does not count.
            .filter {
                $0.origin != .step && $0.origin != .staging
                    && $0.state.withLock { $0.isRetired && $0.isComplete && !$0.hasMoves }
            }
        guard let source = Dictionary(grouping: holders, by: \.path).values.max(by: { $0.count < $1.count })?.first,
            // Not the directory of a quarantined layer.
            store.directory(of: source.layer).has(.deduplicated), let old = try? store.manifest(of: source.layer),
            let root = try? FileDescriptor.directory(source.root)
        else { return nil }
        self.source = source
        self.manifest = manifest
        sourceRoot = root
        files = store.files
        markDifferences(from: old)
        guard manifest.entries.contains(where: contains), source.claim(files.disk) else { return nil }
        for entry in modifiedEntries() { mark(entry) }
    }

    func release() { source.release() }

    /// Whether an entry is one of the directories, or below one.
    func contains(_ entry: LayerEntry) -> Bool {
        !changed.contains(entry.isDirectory ? entry.path[...] : Self.parent(of: entry.path[...]))
    }

    /// Whether one of the directories has to move by itself.
    func isOutermost(_ directory: LayerEntry) -> Bool { changed.contains(Self.parent(of: directory.path[...])) }

    /// Moves an outermost directory to its place in `target`; `records` are those of the manifest's entries.
    func move(_ place: DirectoryEntry, of target: UnpackedLayer, records: [UnpackedLayer.File?]) throws(SnapshotError) {
        let (path, slash): ([UInt8], UInt8) = (place.path, UInt8(ascii: "/"))
        let below: Range<Int> = manifest.lowerBound(of: path + [slash])..<manifest.lowerBound(of: path + [slash + 1])
        let from: DirectoryEntry = try sourceRoot.entry(beneath: path)
        try files.locks.withAllLocks { () throws(SnapshotError) in
            try place.perform("renameat") { renameat(from.directory.number, $1, $0, $1) }
            files.index.withLock { index in
                for case let file? in records[below] {
                    index.move(file.key, from: source, to: FileIndex.Place(unpacked: target, offset: file.offset))
                }
            }
        }
    }

    private mutating func markDifferences(from old: LayerManifest) {
        var rest: ArraySlice<LayerEntry> = old.entries[...]
        for entry in manifest.entries {
            while let removed = rest.first, removed.path.lexicographicallyPrecedes(entry.path) {
                mark(rest.removeFirst())
            }
            let before: LayerEntry? = rest.first?.path == entry.path ? rest.removeFirst() : nil
            // A hard link would join a file that moves and one that does not.
            guard before != entry || entry.linkTarget != nil else { continue }
            mark(entry)
            if let before { mark(before) }
        }
        for removed in rest { mark(removed) }
    }

    /// Returns the entries that are missing, or that another program has changed since the root got its metadata.
    private func modifiedEntries() -> [LayerEntry] {
        let entries: [LayerEntry] = manifest.entries.filter(contains)
        let completed: FileTime = sourceRoot.status.map { FileTime($0.st_ctim) } ?? FileTime()
        let modified: Mutex<[LayerEntry]> = Mutex([])
        try? ParallelWork.forEach(entries.count, inBatchesOf: 1_024) { [sourceRoot] batch in
            var finder: EntryFinder = EntryFinder(sourceRoot)
            let found: [LayerEntry] = entries[batch].filter { entry in
                guard let status = try? finder.entry(at: entry.path).status() else { return true }
                return FileTime(status.st_ctim) > completed
            }
            modified.withLock { $0 += found }
        }
        return modified.withLock(\.self)
    }

    private mutating func mark(_ entry: LayerEntry) {
        mark(directory: entry.isDirectory ? entry.path[...] : Self.parent(of: entry.path[...]))
        if let target = entry.linkTarget { mark(directory: Self.parent(of: target[...])) }
    }

    private mutating func mark(directory: ArraySlice<UInt8>) {
        var path: ArraySlice<UInt8> = directory
        while changed.insert(path).inserted { path = Self.parent(of: path) }
    }

    private static func parent(of path: ArraySlice<UInt8>) -> ArraySlice<UInt8> {
        path[..<(path.lastIndex(of: UInt8(ascii: "/")) ?? path.startIndex)]
    }
}
