package import ClusterModel
internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
package import Tasks
package import Transfer

/// A layer under construction: the content of its files comes first, and its entries at the end.
///
/// The owner must call `remove`, also after `seal`. The methods block their thread.
package final class StagedLayer: Sendable {
    /// The content of one file while it is written.
    package struct File: Sendable {
        fileprivate var buffer: [UInt8] = []
        fileprivate var spilled: (name: [UInt8], descriptor: FileDescriptor)?
        fileprivate var hashing: Hashing?
        package fileprivate(set) var size: Int64 = 0

        package init() {}
    }

    /// Hashes a large file while it is written.
    // @unchecked: like the file's descriptor, it is used by one writer at a time.
    fileprivate final class Hashing: @unchecked Sendable {
        let size: Int64
        var chunker: ContentChunker?

        init(size: Int64, _ checksums: ChecksumCache) {
            self.size = size
            chunker = ContentChunker(size: size, hashRanges: checksums.recording(ParallelWork.hash))
        }
    }

    /// What a file costs its cache scope in addition to its content: half a block, on average.
    private static let fileBytesMin: Int64 = 2_048
    /// A file up to this size stays in memory, and is never written if the store has its content.
    private static let bufferBytesMax: Int64 = 1 << 20

    private let store: SnapshotStore
    private let path: String
    private let writes: PendingWrites
    /// All bytes count, stored already or not, so that a limit does not tell what files other scopes have.
    private let charged: DiskWrite
    private let lease: Mutex<FileStore.Lease?>
    private let new: Mutex<NewFiles>
    private let files: StagedFiles

    /// Creates a staging directory; any that a crash leaves are removed at the next start.
    package init(in store: SnapshotStore, chargedTo account: (any DiskAccount)?) throws {
        charged = DiskWrite(chargedTo: account)
        self.store = store
        path = store.stagingPath()
        writes = try store.durability.beginWrites()
        lease = Mutex(FileStore.Lease(in: store.files))
        files = StagedFiles(root: path + "/files")
        new = Mutex(NewFiles(root: files.root, isDisposable: true))
        try makeDirectory(path)
    }

    /// Returns a file that `finish` need not read again if it gets this size; it takes up to 4 MiB of memory.
    package func file(expectedSize size: Int64) -> File {
        var file: File = File()
        if size > Self.bufferBytesMax { file.hashing = Hashing(size: size, store.checksums) }
        return file
    }

    /// Writes bytes at `offset`, which is at or after the end of the file; a gap is a hole.
    ///
    /// - Throws: `SnapshotError`; `DiskShareError`.
    package func write(_ bytes: UnsafeRawBufferPointer, at offset: Int64, to file: inout File) throws {
        try charged.add(Int64(bytes.count))
        if offset != file.size || offset + Int64(bytes.count) > file.hashing?.size ?? 0 { file.hashing = nil }
        file.hashing?.chunker?.update(bytes)
        file.size = offset + Int64(bytes.count)
        guard file.size > Self.bufferBytesMax else {
            file.buffer += repeatElement(0, count: Int(offset) - file.buffer.count)
            return file.buffer += bytes
        }
        try spill(&file).writeSparse(bytes, at: offset, path)
        writes.add(Int64(bytes.count))
    }

    /// Hashes a complete file, and returns its kind for an entry.
    package func finish(_ file: File) throws -> LayerEntry.Kind {
        guard let spilled = file.spilled else {
            var chunker = ContentChunker(size: file.size, hashRanges: store.checksums.recording(ContentChunker.hash))
            file.buffer.withUnsafeBytes { chunker.update($0) }
            return try finish(file, as: chunker.finish())
        }
        if let hashing = file.hashing, hashing.size == file.size,
            let content = hashing.chunker.take()?.finish()
        {
            return try finish(file, as: content)
        }
        try StagedFiles.extend(spilled.descriptor, to: file.size, path)
        let hash = store.checksums.recording(ParallelWork.hash)
        let content = try FileContent.chunked(spilled.descriptor, size: file.size, spilled.name, hashing: hash)
        return try finish(file, as: content)
    }

    /// Keeps a complete file that the caller has hashed, unless the store has its content.
    @discardableResult
    func finish(_ file: File, as content: ChunkedContent) throws -> LayerEntry.Kind {
        try charged.add(Self.fileBytesMin)
        let kind = LayerEntry.Kind.file(size: file.size, content: content)
        guard isMissing(kind) else {
            if let name = file.spilled?.name { unlink(files.root + display(name)) }
            return kind
        }
        if let spilled = file.spilled { try StagedFiles.extend(spilled.descriptor, to: file.size, path) }
        let name: [UInt8] = try file.spilled?.name ?? files.add(file.buffer)
        writes.add(Int64(file.buffer.count))
        new.withLock { $0.paths[content] = name }
        return kind
    }

    /// Adds a whole file, and returns its kind for an entry.
    package func add(_ bytes: [UInt8]) throws -> LayerEntry.Kind {
        var file = File()
        try bytes.withUnsafeBytes { try write($0, at: 0, to: &file) }
        return try finish(file)
    }

    /// Hashes a file that nothing writes to, and copies it unless the store has its content.
    func add(copyOf source: FileDescriptor, size: Int64, shown: [UInt8]) throws -> LayerEntry.Kind {
        try charged.add(size)
        let hash: ContentChunker.HashRanges = store.checksums.recording(ParallelWork.hash)
        let content: ChunkedContent = try FileContent.chunked(source, size: size, shown, hashing: hash)
        let kind: LayerEntry.Kind = .file(size: size, content: content)
        guard isMissing(kind) else { return kind }
        let (name, file) = try files.create()
        try FileContent.copy(from: source, to: file, size: size, shown)
        new.withLock { $0.paths[content] = name }
        return kind
    }

    /// Copies and verifies those of the files that the store lacks, on all CPUs.
    func copyMissing(
        of entries: [LayerEntry], from sources: FileLocations, isStopped: @Sendable () -> Bool
    ) throws(SnapshotError) {
        try ParallelWork.forEach(entries.count, inBatchesOf: 64) { batch throws(SnapshotError) in
            guard !isStopped() else { throw .cancelled }
            for entry in entries[batch] {
                guard case .file(let size, let content) = entry.kind, isMissing(entry.kind) else { continue }
                let (name, file) = try files.create()
                try FileContent.copy(from: sources.open(content, shown: entry.path), to: file, size: size, entry.path)
                // SHA-256, not a checksum: a step may have changed the file, and other scopes will rely on this copy.
                let hash = store.checksums.recording(ContentChunker.hash)
                guard try FileContent.chunked(file, size: size, entry.path, hashing: hash) == content else {
                    throw .unsupported(path: entry.displayPath, "it changed while it was copied")
                }
                new.withLock { $0.paths[content] = name }
            }
        }
    }

    /// Returns those of an entry's extended attributes that this node can give to a file of its type.
    package func storableAttributes(of entry: LayerEntry) throws -> [ExtendedAttribute] {
        let probe = try FileDescriptor.directory(path).entry(beneath: Array("probe".utf8))
        try probe.perform("create") { directory, name in
            switch entry.kind {
            case .directory: mkdirat(directory, name, 0o700)
            case .symlink: symlinkat("-", directory, name)
            case .file: mknodat(directory, name, S_IFREG | 0o600, 0)
            default: mknodat(directory, name, S_IFIFO | 0o600, 0)
            }
        }
        defer { FileTree.remove(path + "/probe") }
        for attribute in entry.attributes {
            do { try LayerAttributes.set(attribute, at: probe) } catch { if case .diskFull = error { throw error } }
        }
        let names = Set(entry.attributes.map(\.name))
        return try LayerAttributes.read(probe).filter { names.contains($0.name) }.sorted()
    }

    /// Stores the layer of a build context durably; its files were added here, or belong to pinned layers.
    ///
    /// The layer has an explicit default root, so its id differs from that of a step's result with the same files.
    package func sealContext(_ entries: [LayerEntry]) throws -> LayerDescriptor {
        try seal(buildLayerManifest(entries.isEmpty ? [] : [SnapshotStore.defaultRoot] + entries))
    }

    /// Stores the layer; with `defersSync`, one with many new files becomes durable shortly afterwards.
    @discardableResult
    func seal(_ manifest: LayerManifest, defersSync: Bool = false) throws(SnapshotError) -> LayerDescriptor {
        try files.flush()
        try store.seal(
            manifest, in: LayerDirectory(path: path + "/layer"), new: new.withLock(\.self), defersSync ? nil : writes,
            chargedTo: charged.account)
        charged.end()
        return manifest.layerDescriptor
    }

    /// Removes the staging directory.
    package func remove() {
        files.cancel()
        FileTree.remove(path)
        lease.withLock { $0 = nil }
        charged.end()
    }

    private func isMissing(_ kind: LayerEntry.Kind) -> Bool {
        guard case .file(_, let content) = kind, let key = store.files.key(of: kind) else { return false }
        lease.withLock { $0 }?.add([key])
        return !store.files.contains(key) && new.withLock { $0.paths[content] == nil }
    }

    /// Moves a file from memory to the disk, unless it is there.
    private func spill(_ file: inout File) throws -> FileDescriptor {
        if let spilled = file.spilled { return spilled.descriptor }
        let made = try files.create()
        try file.buffer.withUnsafeBytes { try made.descriptor.writeSparse($0, at: 0, path) }
        writes.add(Int64(file.buffer.count))
        file.spilled = made
        file.buffer = []
        return made.descriptor
    }
}
