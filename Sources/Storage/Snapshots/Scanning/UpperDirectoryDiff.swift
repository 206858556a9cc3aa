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
    /// The files whose content is in the upper directory; nil if that is complete, because nothing was copied.
    private(set) var filesBesideCopies: NewFiles?
    private let path: String
    private let lowers: LayerStack
    private let markers: [(path: [UInt8], name: [UInt8])]
    /// What the directory has and the layer omits, children first.
    private var omitted: [(path: [UInt8], isDirectory: Bool)]

    /// Scans the upper directory of a snapshot, which must be unmounted.
    ///
    /// `tree` returns the lower chain's tree, and is called only if directories were replaced.
    init(
        of work: ActiveSnapshot, over lowers: LayerStack, knowing copied: CopiedContents, in store: SnapshotStore,
        tree: () throws -> MergedTree
    ) throws {
        path = work.upperPath
        var scanner = TreeScanner(form: .overlayUpper)
        scanner.copied = copied
        scanner.checksums = store.checksums
        scanner.willRead = Self.startingWriteBack(store.durability, over: lowers)
        try scanner.scan(FileDescriptor.directory(path))
        self.lowers = lowers
        entries = scanner.entries
        markers = scanner.markers
        omitted = scanner.sockets.map { ($0, false) }
        root = entries.removeLast()
        root.kind = .directory(isOpaque: false)
        if !copied.files.isEmpty || !copied.entries.isEmpty { filesBesideCopies = NewFiles(root: path) }
        for entry in entries where filesBesideCopies != nil && copied.files[entry.path] == nil {
            if case .file(_, let content) = entry.kind { filesBesideCopies?.paths[content] = entry.path }
        }
        // Layers cannot store sockets, but one may hide a lower entry.
        entries += copied.entries + scanner.sockets.filter { lowers.entry(at: $0) != nil }.map(LayerEntry.whiteout)
        if entries.contains(where: { $0.kind == .directory(isOpaque: true) }) {
            entries = ExplicitWhiteouts.of(entries, over: try tree())
        }
        try dropUnchanged(isRootModified: root.modified != work.rootEntry.modified)
    }

    /// Makes the upper directory what `LayerMaterializer` would make of the manifest, on top of any layers.
    ///
    /// The files of the layer keep their inodes and ctimes.
    func makeDirectory(equalTo manifest: LayerManifest) throws(SnapshotError) {
        var (finder, modified) = (EntryFinder(try FileDescriptor.directory(path)), Set<ArraySlice<UInt8>>())
        for (path, name) in markers { try LayerAttributes.remove(name, at: finder.entry(at: path)) }
        for (path, isDirectory) in omitted {
            try finder.entry(at: path).perform("unlinkat") { unlinkat($0, $1, isDirectory ? AT_REMOVEDIR : 0) }
            modified.insert(split(path).parent)
        }
        for index in manifest.deletions {
            let whiteout = try finder.entry(at: manifest.entries[index].path)
            guard (try? whiteout.status()) == nil else { continue }
            try whiteout.perform("mknodat") { mknodat($0, $1, S_IFCHR, 0) }
            modified.insert(split(whiteout.path).parent)
        }
        for entry in modified.compactMap(manifest.entry) where !entry.path.isEmpty {
            try LayerMaterializer.setTime(of: entry, at: finder.entry(at: entry.path))
        }
    }

    /// Returns a handler for scanned files that starts write-back once the layer is known to need a long `syncfs`.
    ///
    /// The disk then works while the files are hashed. Only new paths count, because unchanged copies are dropped.
    private static func startingWriteBack(_ durability: Durability, over lowers: LayerStack) -> ([UInt8], Int64) -> Void
    {
        var (files, bytes, isStarted) = (0, Int64(0), false)
        return { path, size in
            guard !isStarted, lowers.entry(at: path) == nil else { return }
            files += 1
            bytes += min(max(size, blockBytes), writeBackBytesMin)
            isStarted = files > Durability.filesSyncedSinglyMax && bytes >= writeBackBytesMin
            if isStarted { durability.syncEarly() }
        }
    }

    /// Removes entries that overlayfs copied up but that are identical to the lower layers.
    ///
    /// Examples are files that were only opened for writing or moved away and back, and directories without changes.
    /// Files with hard links in this layer are kept, because the link itself is a change. So are those that may have
    /// replaced one name of a lower file; the time of their directory tells them from the copies of a `chown -R`.
    private mutating func dropUnchanged(isRootModified: Bool) throws(SnapshotError) {
        guard !lowers.isEmpty else { return }
        // In path order, children follow their parents. Sorting the entries themselves would copy two for each comparison.
        let paths = entries.map(\.path)
        entries = paths.indices.sorted { paths[$0].lexicographicallyPrecedes(paths[$1]) }.map { entries[$0] }
        let linked = Set(entries.compactMap(\.linkTarget))
        var children: [ArraySlice<UInt8>: Int] = [:]
        // Entries in a new directory cannot be unchanged.
        var merged: Set<ArraySlice<UInt8>> = [[]]
        var dropped: Set<[UInt8]> = []
        var (modified, replaced): (Set<ArraySlice<UInt8>>, [[UInt8]]) = (isRootModified ? [[]] : [], [])
        for entry in entries {
            let parent = split(entry.path).parent
            guard merged.contains(parent) else { continue }
            children[parent, default: 0] += 1
            guard !entry.isWhiteout else { continue }
            guard let below = lowers.entry(at: entry.path) else { continue }
            if entry.isDirectory, below.isDirectory { merged.insert(entry.path[...]) }
            if entry.isDirectory, entry.modified != below.modified { modified.insert(entry.path[...]) }
            guard entry.isUnchanged(from: below), !linked.contains(entry.path) else { continue }
            dropped.insert(entry.path)
            if !entry.isDirectory, modified.contains(parent) { replaced.append(entry.path) }
        }
        dropped.subtract(lowers.hardLinks(among: replaced))
        dropped.subtract(try newInodesInGitIndex(among: dropped))
        for entry in entries.reversed() where dropped.contains(entry.path) {
            guard children[entry.path[...], default: 0] == 0 else {
                dropped.remove(entry.path)
                continue
            }
            children[split(entry.path).parent, default: 1] -= 1
            omitted.append((entry.path, entry.isDirectory))
        }
        guard !dropped.isEmpty else { return }
        entries.removeAll { dropped.contains($0.path) }
    }

    /// Returns the `unchanged` files that the step has created again before it wrote the Git index of their work tree.
    ///
    /// The index has their new inodes, so Git would take the lower files for modified. It has not seen them if it is older,
    /// as in an archive. For a copy-up it has the inode number of the lower file, so keeping one would not help.
    private func newInodesInGitIndex(among unchanged: Set<[UInt8]>) throws(SnapshotError) -> [[UInt8]] {
        let files = unchanged.filter { lowers.entry(at: $0)?.isDirectory == false }
        guard !files.isEmpty, filesBesideCopies == nil else { return [] }
        let workTrees = Set(entries.gitWorkTrees.map { $0[...] })
        guard !workTrees.isEmpty,
            let written = entries.filter({ split($0.path).name.elementsEqual("index".utf8) }).map(\.modified).max()
        else { return [] }
        var finder = EntryFinder(try FileDescriptor.directory(path))
        var kept: [[UInt8]] = []
        for file in files.sorted(by: { $0.lexicographicallyPrecedes($1) }) {
            let parents = sequence(first: split(file).parent) { $0.isEmpty ? nil : split($0).parent }
            guard parents.contains(where: workTrees.contains) else { continue }
            let entry = try finder.entry(at: file)
            guard try FileTime(entry.status().st_ctim) <= written else { continue }
            if try !LayerAttributes.read(entry).contains(where: { $0.name == LayerAttributes.origin }) {
                kept.append(file)
            }
        }
        return kept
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
