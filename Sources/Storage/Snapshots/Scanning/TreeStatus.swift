internal import Files
internal import Glibc
internal import Synchronization
internal import Transfer

/// The inode, size and times of every name below a directory, from which later changes are found without opening files.
///
/// Like `FileDigests`, it relies on the kernel to advance a file's ctime at every change. Its creation therefore ends
/// only when the clock has passed the newest ctime.
package struct TreeStatus: Sendable {
    /// The part of a tree that has to be scanned again.
    package struct Changes: Sendable {
        /// The changed, new and deleted paths, all other names of their files, and the directories above them.
        package fileprivate(set) var paths: Set<[UInt8]> = [[]]
        /// The total size of the files at these paths.
        package fileprivate(set) var bytes: Int64 = 0

        fileprivate mutating func add(_ path: [UInt8]) {
            var path = path
            while paths.insert(path).inserted { path = LayerEntry.parent(of: path) }
        }
    }

    private struct Item: Hashable, Sendable {
        let name: [UInt8]
        let stamp: FileDigests.Stamp
        let type: mode_t

        var inode: SIMD2<UInt64> { [stamp.device, stamp.inode] }
        var bytes: Int64 { type == S_IFREG ? stamp.size : 0 }

        func path(in directory: [UInt8]) -> [UInt8] {
            directory.isEmpty ? name : directory + [UInt8(ascii: "/")] + name
        }
    }

    private struct Listing: Sendable {
        /// That of the directory itself; nil if it was so recent that a coarse clock could give it to a later change.
        let stamp: FileDigests.Stamp?
        /// Sorted by name.
        let items: [Item]
    }

    private let directories: [[UInt8]: Listing]
    /// The number of names.
    package let count: Int

    /// Lists a directory that nothing writes to, on all CPUs; the limits are those of `DirectoryScan`.
    ///
    /// The names of a directory that has not changed since the status `old` are not read again.
    ///
    /// - Throws: `SnapshotError`, also if a limit is exceeded or `isStopped` is true.
    package init(
        of path: String, after old: TreeStatus?, bytesMax: Int64, entriesMax: Int,
        isStopped: @escaping @Sendable () -> Bool
    ) throws {
        let root = try FileDescriptor.directory(path)
        let found = Mutex((directories: [[UInt8]: Listing](), pending: [[UInt8]()], count: 0, bytesLeft: bytesMax))
        while true {
            let level = found.withLock { exchange(&$0.pending, with: []) }
            guard !level.isEmpty else { break }
            try ParallelWork.forEach(level.count) { index throws(SnapshotError) in
                guard !isStopped() else { throw .unsupported(path: path, "the operation was cancelled") }
                let directory = level[index]
                let listing = try Self.list(
                    directory, in: root, after: old?.directories[directory], countMax: entriesMax)
                let fits = found.withLock { found -> Bool in
                    found.directories[directory] = listing
                    found.count += listing.items.count
                    for item in listing.items {
                        guard item.bytes <= found.bytesLeft else { return false }
                        found.bytesLeft -= item.bytes
                        if item.type == S_IFDIR { found.pending.append(item.path(in: directory)) }
                    }
                    return found.count < entriesMax
                }
                guard fits else { throw .unsupported(path: path, "the directory is too large") }
            }
        }
        (directories, count) = found.withLock { ($0.directories, $0.count) }
        FileDigests.Stamp.waitUntilSettled(directories.values.lazy.flatMap { $0.items.lazy.map(\.stamp) })
    }

    private static func list(
        _ path: [UInt8], in root: FileDescriptor, after old: Listing?, countMax: Int
    ) throws(SnapshotError) -> Listing {
        let directory = try root.directory(beneath: path)
        guard let stamp = directory.status.map(FileDigests.Stamp.init) else { throw .last("fstat", display(path)) }
        let names = if let old, old.stamp == stamp { old.items.map(\.name) } else { try directory.names(display(path)) }
        var items: [Item] = []
        items.reserveCapacity(min(names.count, countMax))
        for name in names.prefix(countMax) {
            let status = try DirectoryEntry(directory: directory, name: name[...], path: path).status()
            items.append(Item(name: name, stamp: FileDigests.Stamp(status), type: status.fileType))
        }
        return Listing(stamp: stamp.changed[0] < time(nil) - 1 ? stamp : nil, items: items)
    }

    /// Returns the changes since an earlier status of the same directory, or nil if they exceed `pathsMax` paths.
    package func changes(since old: TreeStatus, pathsMax: Int) -> Changes? {
        var (changes, inodes) = (Changes(), Set<SIMD2<UInt64>>())
        for directory in Set(directories.keys).union(old.directories.keys) {
            let (items, oldItems) = (directories[directory]?.items ?? [], old.directories[directory]?.items ?? [])
            guard items != oldItems else { continue }
            for item in Set(items).symmetricDifference(oldItems) {
                changes.add(item.path(in: directory))
                inodes.insert(item.inode)
            }
            guard changes.paths.count <= pathsMax else { return nil }
        }
        // A renamed directory changes no ctime below it, but may change which name of a file the others link to.
        for (directory, listing) in directories {
            for item in listing.items where inodes.contains(item.inode) {
                changes.add(item.path(in: directory))
                changes.bytes += item.bytes
            }
        }
        return changes.paths.count <= pathsMax ? changes : nil
    }
}
