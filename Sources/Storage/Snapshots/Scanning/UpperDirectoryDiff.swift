internal import ContentStore
internal import Files
internal import Glibc
internal import Transfer

/// Converts the upper directory of an overlay into a layer.
///
/// Each operation updates the entries and the files together, so that they stay consistent.
struct UpperDirectoryDiff: ~Copyable {
    /// Less data is hashed in about the time that a second `syncfs` would add.
    private static let writeBackBytesMin: Int64 = 8 << 20
    /// The least that a file adds to the write-back.
    private static let blockBytes: Int64 = 4 << 10

    /// The entries, without the root directory.
    private(set) var entries: [LayerEntry]
    /// The upper directory itself.
    let root: LayerEntry
    private let sockets: [[UInt8]]
    private let upper: FileDescriptor
    private let lowers: LayerStack

    /// Scans the upper directory at `path`, which must be unmounted.
    ///
    /// The entries include those of a deferred copy, whose files are created only with `deferredWrites`.
    init(
        at path: String, over lowers: LayerStack, knowing copied: CopiedContents, checksums: ChecksumCache,
        writeBack: WriteBack, deferredWrites: PendingWrites?
    ) throws {
        let upper = try FileDescriptor.directory(path)
        var scanner = TreeScanner(form: .overlayUpper)
        scanner.copied = copied
        scanner.checksums = checksums
        scanner.willRead = Self.startingWriteBack(writeBack, over: lowers)
        try scanner.scan(upper)
        let deferred = try copied.deferred?.entries() ?? []
        if let deferredWrites { try copied.deferred?.write(in: upper, reporting: deferredWrites) }
        entries = deferred + scanner.entries
        root = entries.removeLast()
        sockets = scanner.sockets
        self.upper = upper
        self.lowers = lowers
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

    /// Removes sockets from the disk; a socket that hides a lower entry becomes a whiteout.
    mutating func removeSockets() throws(SnapshotError) {
        for path in sockets {
            let socket = try upper.entry(beneath: path)
            try socket.perform("unlinkat") { unlinkat($0, $1, 0) }
            guard lowers.entry(at: path) != nil else { continue }
            try socket.perform("mknodat") { mknodat($0, $1, S_IFCHR, 0) }
            entries.append(.whiteout(path))
        }
        try restoreTimes(of: Set(sockets.map { [UInt8](split($0).parent) }))
    }

    /// Replaces overlayfs' opaque markers with a whiteout for each name that they hid.
    ///
    /// `tree` returns the lower chain's tree, and is called only if there are such markers.
    mutating func expandOpaqueDirectories(over tree: () throws -> MergedTree) throws {
        let marked = entries.filter { $0.kind == .directory(isOpaque: true) }
        guard !marked.isEmpty else { return }
        let count = entries.count
        entries = ExplicitWhiteouts.of(entries, over: try tree())
        for entry in marked {
            try LayerAttributes.remove(LayerAttributes.opaque.name, at: upper.entry(beneath: entry.path))
        }
        var touched: Set<[UInt8]> = []
        for entry in entries[count...] {
            try upper.entry(beneath: entry.path).perform("mknodat") { mknodat($0, $1, S_IFCHR, 0) }
            touched.insert([UInt8](split(entry.path).parent))
        }
        try restoreTimes(of: touched)
    }

    /// Restores the times of directories in which entries were created or removed.
    private func restoreTimes(of touched: Set<[UInt8]>) throws(SnapshotError) {
        guard !touched.isEmpty else { return }
        for entry in entries where entry.isDirectory && touched.contains(entry.path) {
            try LayerMaterializer.setTimes(of: entry, at: upper.entry(beneath: entry.path))
        }
    }

    /// Removes entries that overlayfs copied up but that are identical to the lower layers.
    ///
    /// Examples are files that were only opened for writing or moved away and back, and directories without changes.
    /// Files with hard links in this layer are kept, because the link itself is a change.
    mutating func dropUnchanged() throws(SnapshotError) {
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
        var touched: Set<[UInt8]> = []
        for entry in entries.reversed() where dropped.contains(entry.path) {
            guard children[entry.path[...], default: 0] == 0 else {
                dropped.remove(entry.path)
                continue
            }
            let flags = entry.isDirectory ? AT_REMOVEDIR : 0
            try upper.entry(beneath: entry.path).perform("unlinkat") { unlinkat($0, $1, flags) }
            let parent = split(entry.path).parent
            children[parent, default: 1] -= 1
            touched.insert([UInt8](parent))
        }
        guard !dropped.isEmpty else { return }
        entries.removeAll { dropped.contains($0.path) }
        try restoreTimes(of: touched)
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
