package import ClusterModel
internal import Files
internal import Glibc
package import OCI
internal import Synchronization
package import Transfer

/// Verifies stored layers against their manifests while the node runs, and stops at the first difference.
///
/// Unlike `LayerInspector.verify`, it is fast enough to run before every export. It ignores metadata that a file system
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
        do throws(SnapshotError) {
            guard try store.directory(of: layer).encodedManifest(of: layer) != nil else {
                throw .corruptLayer(layer, LayerDamage.Kind.manifest.rawValue)
            }
        } catch {
            throw LayerFileReader.asDamage(error, of: layer)
        }
        let manifest = try store.manifest(of: layer)
        let batches = Self.batches(of: manifest)
        let names = Atomic(0)
        if let pause {
            for batch in batches {
                names.add(try check(batch, of: manifest), ordering: .relaxed)
                try pause(batch.bytes)
            }
        } else {
            try ParallelWork.forEach(batches.count) { index throws(SnapshotError) in
                names.add(try check(batches[index], of: manifest), ordering: .relaxed)
            }
        }
        let expected = manifest.entries.count - (manifest.entries.first?.path.isEmpty == true ? 1 : 0)
        guard names.load(ordering: .relaxed) == expected else {
            throw SnapshotError.corruptLayer(layer, "it has files that its manifest does not list")
        }
    }

    /// Returns the layers that a mount of `chain` uses in place of some of the chain's own.
    ///
    /// - Throws: `SnapshotError` if they cannot be created.
    package func substitutes(in chain: LayerChain) throws -> [Digest] {
        let own = Set(chain.layers.map(\.id))
        return try DerivedSnapshots(in: store).stackable(chain).filter { !own.contains($0) }
    }

    /// Reads and verifies a byte range of a regular file; the caller must have pinned the tree's layers.
    ///
    /// - Throws: `SnapshotError.corruptLayer` if the bytes are damaged.
    package func read(_ node: MergedTree.Node, range: Range<Int64>) throws -> [UInt8] {
        guard case .file(let size, let content) = node.kind, let layer = node.layer else { return [] }
        var bytes: [UInt8] = []
        try LayerFileReader(layer, in: store).read(node.entry.path, size: size, content: content, range: range) {
            bytes += $0
        }
        return bytes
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
                    (first, bytes) = (index + 1, 0)
                    continue
                }
                bytes += size
            }
            guard bytes >= batchBytes else { continue }
            batches.append(Batch(entries: first..<index + 1, bytes: bytes))
            (first, bytes) = (index + 1, 0)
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
            (first, start, bytes) = (index + 1, end, 0)
        }
        return batches
    }

    /// Verifies a batch and returns the number of names in its directories.
    private func check(_ batch: Batch, of manifest: LayerManifest) throws(SnapshotError) -> Int {
        let reader = try LayerFileReader(manifest.id, in: store)
        var names = 0
        do throws(SnapshotError) {
            for index in batch.entries {
                let entry = manifest.entries[index]
                if let kind = try difference(entry, batch, reader) {
                    throw .corruptLayer(manifest.id, "\(entry.displayPath): \(kind.rawValue)")
                }
                guard entry.isDirectory else { continue }
                names += try reader.root.directory(beneath: entry.path).names(entry.displayPath).count
            }
            if batch.listsRoot { names += try reader.root.names("/").count }
        } catch {
            throw LayerFileReader.asDamage(error, of: manifest.id)
        }
        return names
    }

    private func difference(
        _ entry: LayerEntry, _ batch: Batch, _ reader: LayerFileReader
    ) throws(SnapshotError) -> LayerDamage.Kind? {
        guard case .file(let size, let content) = entry.kind else {
            let status = try DirectoryEntry(directory: reader.root, name: entry.path[...], path: entry.path).status()
            return try Self.difference(entry, status, root: reader.root)
        }
        let file = try reader.open(entry.path)
        guard let status = file.status else { throw .last("fstat", entry.displayPath) }
        if let kind = try Self.difference(entry, status, root: reader.root) { return kind }
        guard Int64(status.st_size) == size else { return .content }
        let pieces = content.allPieces(size: size)
        var offset = batch.offset
        for index in batch.pieces ?? pieces.indices {
            let piece = pieces[index]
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
        _ entry: LayerEntry, _ status: stat, root: FileDescriptor
    ) throws(SnapshotError) -> LayerDamage.Kind? {
        guard hasKind(of: entry, status, root: root) else { return .type }
        if case .whiteout = entry.kind { return nil }
        guard hasMetadata(of: entry, status), try hasAttributes(of: entry, root: root) else { return .metadata }
        return nil
    }

    private static func hasKind(of entry: LayerEntry, _ status: stat, root: FileDescriptor) -> Bool {
        let type = status.st_mode & S_IFMT
        switch entry.kind {
        case .file: return type == S_IFREG
        case .directory: return type == S_IFDIR
        case .fifo: return type == S_IFIFO
        case .whiteout: return type == S_IFCHR && status.st_rdev == 0
        case .characterDevice(let major, let minor):
            return type == S_IFCHR && status.st_rdev == DeviceNumber(major: major, minor: minor).encoded
        case .blockDevice(let major, let minor):
            return type == S_IFBLK && status.st_rdev == DeviceNumber(major: major, minor: minor).encoded
        case .hardlink(let target): return root.status(of: target.cString)?.st_ino == status.st_ino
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
        guard entry.path.isEmpty || isOpaque == (entry.kind == .directory(isOpaque: true)) else { return false }
        return entry.attributes.allSatisfy { !$0.name.starts(with: "user.".utf8) || found.contains($0) }
    }
}
