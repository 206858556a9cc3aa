internal import ContentStore
internal import Files
internal import Glibc
internal import Transfer

/// Converts the upper directory of an overlay into a layer.
struct UpperDirectoryDiff {
    /// Less data is hashed in about the time that a second `syncfs` would add.
    private static let writeBackBytesMin: Int64 = 8 << 20
    /// The least that a file adds to the write-back.
    private static let blockBytes: Int64 = 4 << 10

    /// The entries, without the root directory.
    private(set) var entries: [LayerEntry]
    /// The upper directory itself.
    private(set) var root: LayerEntry
    /// The files whose content is in the upper directory.
    private(set) var files: NewFiles
    private let lowers: LayerStack

    /// Scans the upper directory at `path`, which must be unmounted.
    ///
    /// `tree` returns the lower chain's tree, and is called only if directories were replaced.
    init(
        at path: String, over lowers: LayerStack, knowing copied: CopiedContents, in store: SnapshotStore,
        tree: () throws -> MergedTree
    ) throws {
        var scanner = TreeScanner(form: .overlayUpper)
        scanner.copied = copied
        scanner.checksums = store.checksums
        scanner.willRead = Self.startingWriteBack(store.writeBack, over: lowers)
        try scanner.scan(FileDescriptor.directory(path))
        (self.lowers, files, entries) = (lowers, NewFiles(root: path), scanner.entries)
        root = entries.removeLast()
        root.kind = .directory(isOpaque: false)
        for entry in entries where copied.files[entry.path] == nil {
            if case .file(_, let content) = entry.kind { files.paths[content] = entry.path }
        }
        // Layers cannot store sockets, but one may hide a lower entry.
        entries += copied.entries + scanner.sockets.filter { lowers.entry(at: $0) != nil }.map(LayerEntry.whiteout)
        if entries.contains(where: { $0.kind == .directory(isOpaque: true) }) {
            entries = ExplicitWhiteouts.of(entries, over: try tree())
        }
        dropUnchanged()
    }

    /// Returns a handler for scanned files that starts write-back once the layer is known to need a long `syncfs`.
    ///
    /// The disk then works while the files are hashed. Only new paths count, because unchanged copies are dropped.
    private static func startingWriteBack(_ writeBack: WriteBack, over lowers: LayerStack) -> ([UInt8], Int64) -> Void {
        var (files, bytes, isStarted) = (0, Int64(0), false)
        return { path, size in
            guard !isStarted, lowers.entry(at: path) == nil else { return }
            files += 1
            bytes += min(max(size, blockBytes), writeBackBytesMin)
            isStarted = files > LayerDirectory.filesSyncedSinglyMax && bytes >= writeBackBytesMin
            if isStarted { writeBack.startEarly() }
        }
    }

    /// Removes entries that overlayfs copied up but that are identical to the lower layers.
    ///
    /// Examples are files that were only opened for writing or moved away and back, and directories without changes.
    /// Files with hard links in this layer are kept, because the link itself is a change.
    private mutating func dropUnchanged() {
        guard !lowers.isEmpty else { return }
        // In path order, children follow their parents.
        entries.sort { $0.path.lexicographicallyPrecedes($1.path) }
        let linked = Set(entries.compactMap(\.linkTarget))
        var children: [ArraySlice<UInt8>: Int] = [:]
        // Entries in a new directory cannot be unchanged.
        var merged: Set<ArraySlice<UInt8>> = [[]]
        var dropped: Set<[UInt8]> = []
        for entry in entries {
            let parent = split(entry.path).parent
            children[parent, default: 0] += 1
            guard merged.contains(parent), let below = lowers.entry(at: entry.path) else { continue }
            if entry.isDirectory, below.isDirectory { merged.insert(entry.path[...]) }
            if entry.isUnchanged(from: below), !linked.contains(entry.path) { dropped.insert(entry.path) }
        }
        for entry in entries.reversed() where dropped.contains(entry.path) {
            guard children[entry.path[...], default: 0] == 0 else {
                dropped.remove(entry.path)
                continue
            }
            children[split(entry.path).parent, default: 1] -= 1
        }
        guard !dropped.isEmpty else { return }
        entries.removeAll { dropped.contains($0.path) }
    }
}

extension LayerEntry {
    /// Whether the entry equals `other` at the same path, ignoring a directory's opaque flag.
    fileprivate func isUnchanged(from other: LayerEntry) -> Bool {
        guard isDirectory, other.isDirectory else { return self == other }
        var same = other
        same.kind = kind
        return self == same
    }
}
