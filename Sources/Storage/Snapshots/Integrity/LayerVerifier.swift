package import ClusterModel
internal import Files
internal import Glibc
package import OCI
internal import Synchronization
package import Tasks
package import Transfer

/// Verifies stored layers against their manifests: the content of their files, and their directories.
///
/// It is fast enough to run before every export. It ignores metadata that a file system
/// may legitimately store differently, because such a difference would recur each time the layer is rebuilt.
package struct LayerVerifier: Sendable {
    /// Bytes that one thread verifies at a time.
    private static let batchBytes: Int64 = 4 << 20
    /// The cost of opening and examining an entry, in equivalent bytes.
    private static let entryBytes: Int64 = 16 << 10

    /// Consecutive entries, or some of the pieces of one large file.
    private struct Batch {
        var entries: Range<Int>
        var pieces: Range<Int>?
        /// Position of the first of `pieces` in the file.
        var offset: Int64 = 0
        var bytes: Int64
        /// Whether it also lists the root directory, which the manifest has no entry for.
        var listsRoot = false
    }

    private let store: SnapshotStore

    package init(of store: SnapshotStore) { self.store = store }

    /// Reads the manifest, metadata and content of a layer on all CPUs.
    ///
    /// With `pause` it uses one thread and calls `pause` with the bytes of each batch, for rate limiting. The layer is
    /// not pinned: one that is removed meanwhile appears damaged.
    /// - Throws: `SnapshotError.corruptLayer` for damage, other cases when it cannot check; what `pause` throws.
    package func verify(_ layer: Digest, pause: ((Int64) throws -> Void)? = nil) throws {
        try compare(layer, pause: pause) { damage throws(SnapshotError) in
            throw .corruptLayer(layer, "\(display(damage.path)): \(damage.kind.rawValue)")
        }
    }

    /// Receives each difference, and may end the comparison with an error.
    typealias Report = @Sendable (LayerDamage) throws(SnapshotError) -> Void

    func compare(_ layer: Digest, pause: ((Int64) throws -> Void)? = nil, report: Report) throws {
        guard try store.directory(of: layer).encodedManifest(of: layer) != nil else {
            return try report(LayerDamage(layer: layer, path: [], kind: .manifest))
        }
        let manifest = try store.manifest(of: layer)
        let batches = Self.batches(of: manifest)
        guard let pause else {
            return try ParallelWork.forEach(batches.count) { index throws(SnapshotError) in
                try check(batches[index], of: manifest, report)
            }
        }
        for batch in batches {
            try check(batch, of: manifest, report)
            try pause(batch.bytes)
        }
    }

    /// Whether a stored file of a layer is missing or has a ctime after `time`, in Unix nanoseconds.
    ///
    /// This finds the damage that another program has done without reading any content, but not that of a disk.
    package func hasChangedFiles(_ layer: Digest, since time: Int64) throws -> Bool {
        let keys: [FileKey] = store.files.keys(of: try store.manifest(of: layer))
        let isChanged: Atomic<Bool> = Atomic(false)
        try ParallelWork.forEach(keys.count, inBatchesOf: 1_024) { batch throws(SnapshotError) in
            let open: FileStore.Descriptors = FileStore.Descriptors()
            for key in keys[batch] {
                let isIntact: Bool? = try store.files.firstCopy(of: key, using: open) { copy in
                    let changed = FileTime(copy.status.st_ctim)
                    guard changed.nanosecondsSince1970 > time else { return true }
                    // Each file that leaves a retired directory gives its root a new ctime, which could hide a write.
                    guard let place = copy.place, !place.unpacked.state.withLock(\.isRetired) else { return false }
                    // The files of an unpacked layer were moved there before its root got its metadata.
                    return changed <= copy.entry.directory.status.map { FileTime($0.st_ctim) } ?? FileTime()
                }
                if isIntact != true { return isChanged.store(true, ordering: .relaxed) }
            }
        }
        return isChanged.load(ordering: .relaxed)
    }

    /// Returns the layers that a mount of `chain` uses in place of some of the chain's own.
    ///
    /// - Throws: `SnapshotError` if they cannot be created.
    package func substitutes(in chain: LayerChain, chargedTo account: (any DiskAccount)?) throws -> [Digest] {
        let own = Set(chain.layers.map(\.id))
        return try DerivedSnapshots(in: store, chargedTo: account).stackable(chain).filter { !own.contains($0) }
    }

    /// Reads and verifies a byte range of a regular file; the caller must have pinned the tree's layers.
    ///
    /// - Throws: `SnapshotError.corruptLayer` if the bytes are damaged.
    package func read(_ node: MergedTree.Node, range: Range<Int64>) throws -> [UInt8] {
        guard let layer = node.layer else { return [] }
        return try LayerFileReader(layer, in: store).bytes(of: node.resolvedEntry, range: range)
    }

    private static func batches(of manifest: LayerManifest) -> [Batch] {
        var batches: [Batch] = []
        var (first, bytes) = (0, entryBytes)
        for (index, entry) in manifest.entries.enumerated() {
            bytes += entryBytes
            if case .file(let size, let content) = entry.kind {
                guard size <= batchBytes else {
                    if first < index { batches.append(Batch(entries: first..<index, bytes: bytes)) }
                    batches += Self.batches(of: content.pieces, entry: index)
                    first = index + 1
                    bytes = 0
                    continue
                }
                bytes += size
            }
            guard bytes >= batchBytes else { continue }
            batches.append(Batch(entries: first..<index + 1, bytes: bytes))
            first = index + 1
            bytes = 0
        }
        let listsRoot = manifest.entries.first?.path.isEmpty != true
        return batches + [Batch(entries: first..<manifest.entries.count, bytes: bytes, listsRoot: listsRoot)]
    }

    private static func batches(of pieces: [ChunkedContent.Piece], entry: Int) -> [Batch] {
        var batches: [Batch] = []
        var (first, start, end, bytes) = (0, Int64(0), Int64(0), Int64(0))
        for (index, piece) in pieces.enumerated() {
            end += piece.length
            bytes += piece.digest == nil ? min(piece.length, batchBytes) : piece.length
            guard bytes >= batchBytes || index == pieces.count - 1 else { continue }
            batches.append(Batch(entries: entry..<entry + 1, pieces: first..<index + 1, offset: start, bytes: bytes))
            first = index + 1
            start = end
            bytes = 0
        }
        return batches
    }

    private func check(_ batch: Batch, of manifest: LayerManifest, _ report: Report) throws(SnapshotError) {
        let (layer, reader) = (manifest.id, LayerFileReader(manifest.id, in: store))
        let unpacked = store.files.acquire(layer)
        defer { unpacked?.release() }
        var reported: Set<[UInt8]> = []
        for entry in manifest.entries[batch.entries] {
            guard case .file(1..., _) = entry.kind else { continue }
            let kind = try Self.damage(of: layer) { () throws(SnapshotError) in
                try Self.difference(
                    inContentOf: store.files.open(entry.kind, at: entry.path, of: layer), entry, batch, reader)
            }
            guard let kind else { continue }
            reported.insert(entry.path)
            try report(LayerDamage(layer: layer, path: entry.path, kind: kind, file: store.files.key(of: entry.kind)))
        }
        guard let unpacked else { return }
        let opened = Result { () throws(SnapshotError) in try FileDescriptor.directory(unpacked.root) }
        for entry in manifest.entries[batch.entries] + (batch.listsRoot ? [SnapshotStore.defaultRoot] : []) {
            var names: [[UInt8]] = []
            let kind = try Self.damage(of: layer) { () throws(SnapshotError) in
                let root = try opened.get()
                if entry.isDirectory { names = try root.directory(beneath: entry.path).names(entry.displayPath) }
                // A mount gets the metadata of its root from the manifests.
                return entry.path.isEmpty ? nil : try Self.difference(entry, root: root)
            }
            if let kind, kind == .type || !reported.contains(entry.path) {
                try report(LayerDamage(layer: layer, path: entry.path, kind: kind))
            }
            for name in names {
                let child = LayerEntry.path(of: name, in: entry.path)
                if manifest.entry(at: child) == nil {
                    try report(LayerDamage(layer: layer, path: child, kind: .unexpected))
                }
            }
        }
    }

    /// Runs a comparison, and turns the errors that indicate damage into its result.
    private static func damage(
        of layer: Digest, _ compare: () throws(SnapshotError) -> LayerDamage.Kind?
    ) throws(SnapshotError) -> LayerDamage.Kind? {
        do { return try compare() } catch {
            if case .system(_, _, ENOENT) = error { return .missing }
            guard case .corruptLayer = LayerFileReader.asDamage(error, of: layer) else { throw error }
            return .content
        }
    }

    private static func difference(
        inContentOf file: FileDescriptor, _ entry: LayerEntry, _ batch: Batch, _ reader: LayerFileReader
    ) throws(SnapshotError) -> LayerDamage.Kind? {
        guard let status = file.status else { throw .last("fstat", entry.displayPath) }
        guard status.isRegularFile, case .file(Int64(status.st_size), let content) = entry.kind else { return .content }
        let pieces = content.allPieces(size: Int64(status.st_size))
        var offset = batch.offset
        for piece in pieces[batch.pieces ?? pieces.indices] {
            if let digest = piece.digest {
                _ = try reader.chunk(digest, length: Int(piece.length), at: offset, of: file, entry.path)
            } else {
                try reader.verifyHole(offset..<offset + piece.length, of: file, entry.path)
            }
            offset += piece.length
        }
        return nil
    }

    private static func difference(
        _ entry: LayerEntry, root: FileDescriptor
    ) throws(SnapshotError) -> LayerDamage.Kind? {
        let status = try DirectoryEntry(directory: root, name: entry.path[...], path: entry.path).status()
        if let target = entry.linkTarget, root.status(of: target.cString)?.st_ino != status.st_ino { return .type }
        let isSocket = status.fileType == S_IFSOCK && entry.isUnpackedAsSocket
        guard isSocket || hasKind(of: entry, status, root: root) else { return .type }
        if case .file(0, _) = entry.kind, status.st_size > 0 { return .content }
        if case .whiteout = entry.kind { return nil }
        guard hasMetadata(of: entry, status), try hasAttributes(of: entry, root: root) else { return .metadata }
        return nil
    }

    private static func hasKind(of entry: LayerEntry, _ status: stat, root: FileDescriptor) -> Bool {
        let type = status.fileType
        switch entry.kind {
        case .file: return type == S_IFREG
        // It has been compared with the inode of its target, whose own entry has the type.
        case .hardlink: return true
        case .directory: return type == S_IFDIR
        case .fifo: return type == S_IFIFO
        case .whiteout: return type == S_IFCHR && status.st_rdev == 0
        case .characterDevice(let major, let minor):
            return type == S_IFCHR && status.st_rdev == DeviceNumber(major: major, minor: minor).encoded
        case .blockDevice(let major, let minor):
            return type == S_IFBLK && status.st_rdev == DeviceNumber(major: major, minor: minor).encoded
        case .symlink(let target):
            var found = [CChar](repeating: 0, count: target.count + 1)
            let count = withCPath(entry.path) { readlinkat(root.number, $0, &found, target.count + 1) }
            return count == target.count && memcmp(found, target, count) == 0
        }
    }

    /// File systems clamp and round times, the owner -1 cannot be set, and an ACL changes the mode.
    private static func hasMetadata(of entry: LayerEntry, _ status: stat) -> Bool {
        let seconds = entry.modified.seconds
        guard Int64(status.st_mtim.tv_sec) == seconds || Int32(exactly: seconds) == nil,
            status.st_uid == entry.uid || entry.uid == .max, status.st_gid == entry.gid || entry.gid == .max
        else { return false }
        return status.st_mode & 0o7777 == mode_t(entry.mode)
            || entry.attributes.contains { $0.name.starts(with: "system.".utf8) }
    }

    /// Compares the opaque mark and the attributes that the kernel stores verbatim.
    private static func hasAttributes(of entry: LayerEntry, root: FileDescriptor) throws(SnapshotError) -> Bool {
        guard entry.isDirectory || !entry.attributes.isEmpty else { return true }
        let found = try LayerAttributes.read(root.entry(beneath: entry.path))
        let isOpaque = found.contains(LayerAttributes.opaque)
        guard isOpaque == (entry.kind == .directory(isOpaque: true)) else { return false }
        let isUsers = { (attribute: ExtendedAttribute) in attribute.name.starts(with: "user.".utf8) }
        return entry.attributes.filter(isUsers) == found.filter(isUsers).sorted()
    }
}
