internal import ContentStore
internal import Files
internal import Glibc
internal import Transfer

/// What was written over a chain of layers, as overlayfs has left it, on its way into the form of a layer.
///
/// Entries and the files in the upper directory are changed together: after each step they say the same.
struct UpperDirectoryDiff: ~Copyable {
    /// Without the root directory.
    private(set) var entries: [LayerEntry]
    /// The upper directory itself.
    let root: LayerEntry
    private let sockets: [[UInt8]]
    private let upper: FileDescriptor
    private let lowers: LayerStack

    /// Reads the upper directory at `path`, which is not mounted any more.
    init(at path: String, over lowers: LayerStack, knowing copied: CopiedContents, checksums: ChecksumCache) throws {
        let upper = try FileDescriptor.directory(path)
        var scanner = TreeScanner(form: .overlayUpper)
        scanner.copied = copied
        scanner.checksums = checksums
        try scanner.scan(upper)
        entries = scanner.entries
        root = entries.removeLast()
        sockets = scanner.sockets
        self.upper = upper
        self.lowers = lowers
    }

    /// Removes sockets from the disk; one that hides something below becomes a whiteout.
    mutating func removeSockets() throws(SnapshotError) {
        for path in sockets {
            let (parent, name) = split(path)
            let directory = try upper.directory(beneath: parent)
            guard withCPath(name, { unlinkat(directory.number, $0, 0) }) == 0 else {
                throw .last("unlinkat", display(path))
            }
            guard lowers.entry(at: path) != nil else { continue }
            guard withCPath(name, { mknodat(directory.number, $0, S_IFCHR, 0) }) == 0 else {
                throw .last("mknodat", display(path))
            }
            entries.append(.whiteout(path))
        }
    }

    /// Takes overlayfs' opaque marks away, and puts a whiteout for each name that they hid.
    ///
    /// `tree` is that of the chain, and asked for only when there are such marks.
    mutating func expandOpaqueDirectories(over tree: () throws -> MergedTree) throws {
        let marked = entries.filter { $0.kind == .directory(isOpaque: true) }
        guard !marked.isEmpty else { return }
        let count = entries.count
        entries = ExplicitWhiteouts.of(entries, over: try tree())
        for entry in marked {
            let (parent, name) = split(entry.path)
            let directory = try upper.directory(beneath: parent)
            try LayerAttributes.remove(
                LayerAttributes.opaqueName, at: directory.procPath(name), entry.displayPath)
        }
        var touched: Set<[UInt8]> = []
        for entry in entries[count...] {
            let (parent, name) = split(entry.path)
            let directory = try upper.directory(beneath: parent)
            guard withCPath(name, { mknodat(directory.number, $0, S_IFCHR, 0) }) == 0 else {
                throw SnapshotError.last("mknodat", entry.displayPath)
            }
            touched.insert([UInt8](parent))
        }
        try restoreTimes(of: touched)
    }

    /// Sets the times of directories again in which this value made or removed something.
    private func restoreTimes(of touched: Set<[UInt8]>) throws(SnapshotError) {
        guard !touched.isEmpty else { return }
        for entry in entries where entry.isDirectory && touched.contains(entry.path) {
            try LayerMaterializer.setTimes(of: entry, beneath: upper)
        }
    }

    /// Drops what overlayfs copied up and nobody changed: files that were moved away and back or opened for writing, and
    /// directories with nothing in them, all as below.
    ///
    /// Files with several names in this layer stay: that they are one file is a change.
    mutating func dropUnchanged() throws(SnapshotError) {
        guard !lowers.isEmpty else { return }
        // Children are after their parents in path order.
        entries.sort { $0.path.lexicographicallyPrecedes($1.path) }
        let linked = Set(entries.compactMap(\.linkTarget))
        var children: [ArraySlice<UInt8>: Int] = [:]
        // In a directory that is new nothing can be as it was.
        var merged: Set<ArraySlice<UInt8>> = [[]]
        var dropped: Set<[UInt8]> = []
        for entry in entries {
            let parent = split(entry.path).parent
            children[parent, default: 0] += 1
            guard merged.contains(parent), let below = lowers.entry(at: entry.path) else { continue }
            if entry.isDirectory, below.isDirectory { merged.insert(entry.path[...]) }
            if entry.isUnchanged(from: below), !linked.contains(entry.path) { dropped.insert(entry.path) }
        }
        var touched: Set<[UInt8]> = []
        for entry in entries.reversed() where dropped.contains(entry.path) {
            guard children[entry.path[...], default: 0] == 0 else {
                dropped.remove(entry.path)
                continue
            }
            let (parent, name) = split(entry.path)
            let directory = try upper.directory(beneath: parent)
            guard withCPath(name, { unlinkat(directory.number, $0, entry.isDirectory ? AT_REMOVEDIR : 0) }) == 0 else {
                throw .last("unlinkat", entry.displayPath)
            }
            children[parent, default: 1] -= 1
            touched.insert([UInt8](parent))
        }
        guard !dropped.isEmpty else { return }
        entries.removeAll { dropped.contains($0.path) }
        try restoreTimes(of: touched)
    }
}

extension LayerEntry {
    /// Whether a file or directory is all that `other`, at the same path, is.
    fileprivate func isUnchanged(from other: LayerEntry) -> Bool {
        guard isDirectory, other.isDirectory else { return self == other }
        var same = other
        same.kind = kind
        return self == same
    }
}
