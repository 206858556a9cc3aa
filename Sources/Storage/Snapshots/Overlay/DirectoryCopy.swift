internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// Carries out a `DirectoryCopyPlan` in the upper directory of an unmounted snapshot, on all CPUs.
///
/// The files pass through no overlay, and are neither listed before nor scanned afterwards.
package struct DirectoryCopy: Sendable {
    /// Receives the disk usage of each file before it is written; false ends the copy, as on a full disk.
    package typealias MayWrite = @Sendable (_ bytes: Int64) -> Bool

    /// The approximate size of one thread's batch of adjacent entries.
    private static let batchBytes: Int64 = 4 << 20
    /// Files up to this size are copied with one read and write, which costs no more than seeking holes or cloning.
    private static let smallBytes: Int64 = 32 << 10

    let plan: DirectoryCopyPlan
    /// Whether `mayWrite` is expected to accept all files.
    let fitsQuota: Bool
    private let store: SnapshotStore
    private let mayWrite: MayWrite

    /// The caller must keep the source's layers pinned until the commit.
    package init(_ plan: DirectoryCopyPlan, in store: SnapshotStore, fitsQuota: Bool, mayWrite: @escaping MayWrite) {
        self.plan = plan
        self.fitsQuota = fitsQuota
        self.store = store
        self.mayWrite = mayWrite
    }

    /// Returns the entries that `write` creates.
    ///
    /// The copies keep the digests of their sources, so a copy of a damaged file is detected as damaged too.
    func entries() throws(SnapshotError) -> [LayerEntry] {
        let entries = plan.items.map(\.entry)
        if let long = entries.first(where: { $0.path.count > LayerManifest.pathBytesMax }) {
            throw .unsupported(path: long.displayPath, "its path is longer than 4,095 bytes")
        }
        return entries
    }

    /// Fills the plan's directories below `upper`, and reports the bytes to `writes`.
    ///
    /// - Throws: `SnapshotError`; `.corruptLayer` if a source file is missing or has the wrong type or size.
    func write(in upper: FileDescriptor, reporting writes: PendingWrites?) throws(SnapshotError) {
        let entries = plan.items.map(\.entry)
        for root in plan.roots {
            // New entries must belong to this process, but would inherit the group of a setgid directory.
            let own = LayerEntry(path: root.path, mode: 0o700, uid: geteuid(), gid: getegid(), kind: root.kind)
            try LayerMaterializer.setMetadata(of: own, on: upper.directory(beneath: root.path), isNew: false)
        }
        let directories = entries.filter(\.isDirectory)
        var finder = EntryFinder(upper)
        for directory in directories {
            try finder.entry(at: directory.path).perform("mkdirat") { mkdirat($0, $1, 0o700) }
        }
        let batches = Self.batches(of: entries)
        try ParallelWork.forEach(batches.count) { index throws(SnapshotError) in
            try write(plan.items[batches[index]], in: upper, writes)
        }
        for directory in directories + plan.roots {
            try LayerMaterializer.setMetadata(of: directory, on: upper.directory(beneath: directory.path), isNew: true)
        }
    }

    private static func batches(of entries: [LayerEntry]) -> [Range<Int>] {
        var batches: [Range<Int>] = []
        var (start, bytes) = (0, Int64(0))
        for (index, entry) in entries.enumerated() {
            bytes += DirectoryCopyPlan.cost(of: entry)
            guard bytes >= batchBytes || index == entries.count - 1 else { continue }
            batches.append(start..<index + 1)
            (start, bytes) = (index + 1, 0)
        }
        return batches
    }

    /// Creates the files and symbolic links among `items`.
    private func write(
        _ items: ArraySlice<DirectoryCopyPlan.Item>, in upper: FileDescriptor, _ writes: PendingWrites?
    ) throws(SnapshotError) {
        var targets = EntryFinder(upper)
        var sources = SourceFiles(store: store)
        for item in items where !item.entry.isDirectory {
            let (entry, target) = (item.entry, try targets.entry(at: item.entry.path))
            if case .symlink(let destination) = entry.kind {
                try target.perform("symlinkat") { symlinkat(destination.cString, $0, $1) }
                try target.perform("fchownat") { fchownat($0, $1, entry.uid, entry.gid, AT_SYMLINK_NOFOLLOW) }
                try LayerMaterializer.setTimes(of: entry, at: target)
                continue
            }
            let (source, status) = try sources.open(item.source)
            guard mayWrite(Int64(status.st_blocks) * 512) else { throw .diskFull(path: entry.displayPath) }
            writes?.add(Int64(status.st_blocks) * 512)
            let flags = O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC
            let file = FileDescriptor(try target.perform("openat") { openat($0, $1, flags, 0o600) })
            let size = Int64(status.st_size)
            if size > Self.smallBytes {
                try FileContent.copy(from: source, to: file, size: size, entry.path)
            } else if size > 0 {
                try SnapshotError.converting(source.copyBuffered(0..<size, to: file, name: entry.displayPath))
            }
            try LayerMaterializer.setMetadata(of: entry, on: file, isNew: true)
            withExtendedLifetime(file) {}
        }
    }
}

/// Opens the regular files of a tree in their layers, and keeps the last directory open.
struct SourceFiles {
    private let store: SnapshotStore
    private var last: (layer: Digest, finder: EntryFinder)?

    init(store: SnapshotStore) { self.store = store }

    mutating func open(_ node: MergedTree.Node) throws(SnapshotError) -> (file: FileDescriptor, status: stat) {
        let path = node.entry.path
        guard case .file(let size, _) = node.kind, let layer = node.layer else {
            preconditionFailure("\(display(path)) is not a file of a layer")
        }
        let file: FileDescriptor
        do throws(SnapshotError) {
            var finder: EntryFinder
            if let last, last.layer == layer {
                finder = last.finder
            } else {
                finder = EntryFinder(try FileDescriptor.directory(store.contentPath(of: layer)))
            }
            let entry = try finder.entry(at: path)
            last = (layer, finder)
            // Like overlayfs, leave the access time alone; updating it would write the inode.
            file = try entry.directory.file(beneath: entry.name, O_RDONLY | O_NONBLOCK | __O_NOATIME)
        } catch {
            throw LayerFileReader.asDamage(error, of: layer)
        }
        guard let status = file.status else { throw .last("fstat", display(path)) }
        guard status.isRegularFile, Int64(status.st_size) == size else {
            throw .corruptLayer(layer, "\(display(path)) is not a regular file of \(size) bytes")
        }
        return (file, status)
    }
}
