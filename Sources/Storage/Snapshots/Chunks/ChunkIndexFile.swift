internal import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// An index from chunk digests to their locations in a layer's files, stored beside the manifest.
///
/// The file has 8 magic bytes and then a sorted 24-byte record per chunk: the first 8 bytes of the digest, the entry
/// index and the chunk length (4 bytes each), and the file offset (8 bytes), all little-endian. The index is only a
/// hint: it is not synced, and chunks found through it are hashed again.
enum ChunkIndexFile {
    struct Record {
        var key: UInt64
        var entry: UInt32
        var length: UInt32
        var offset: UInt64
    }

    private static let magic = Array("PBCI\u{1}\0\0\0".utf8)
    private static let recordBytes = 24

    static func write(_ table: ChunkTable, to path: String) throws(SnapshotError) {
        guard !table.chunks.isEmpty else { return }
        let records = table.chunks.map { chunk in
            Record(
                key: chunk.digest.firstWord, entry: UInt32(chunk.location.entry), length: UInt32(chunk.length),
                offset: UInt64(chunk.location.offset))
        }.sorted { $0.key < $1.key }
        var bytes = [UInt8](repeating: 0, count: magic.count + records.count * recordBytes)
        bytes.withUnsafeMutableBytes { raw in
            raw.copyBytes(from: magic)
            for (index, record) in records.enumerated() {
                let start = magic.count + index * recordBytes
                raw.storeBytes(of: record.key.littleEndian, toByteOffset: start, as: UInt64.self)
                raw.storeBytes(of: record.entry.littleEndian, toByteOffset: start + 8, as: UInt32.self)
                raw.storeBytes(of: record.length.littleEndian, toByteOffset: start + 12, as: UInt32.self)
                raw.storeBytes(of: record.offset.littleEndian, toByteOffset: start + 16, as: UInt64.self)
            }
        }
        try FileDescriptor.create(path, content: bytes)
    }

    /// Calls `found` for each of the sorted `keys` that the index at `path` contains.
    ///
    /// The file is memory-mapped, so it uses only the page cache. An unreadable index counts as empty.
    static func search(_ path: String, keys: [UInt64], found: (_ position: Int, Record) -> Void) {
        guard let file = try? FileDescriptor.file(path, O_RDONLY) else { return }
        let size = Int(file.status?.st_size ?? 0)
        guard size > magic.count, (size - magic.count) % recordBytes == 0,
            let base = mmap(nil, size, PROT_READ, MAP_SHARED, file.number, 0), base != MAP_FAILED
        else { return }
        defer { munmap(base, size) }
        let bytes = UnsafeRawBufferPointer(start: base, count: size)
        guard bytes.starts(with: magic) else { return }
        let count = (size - magic.count) / recordBytes
        var low = 0
        for (position, key) in keys.enumerated() {
            low = firstRecord(atLeast: key, bytes, low, count)
            guard low < count else { return }
            let record = record(low, in: bytes)
            if record.key == key { found(position, record) }
        }
    }

    private static func record(_ index: Int, in bytes: UnsafeRawBufferPointer) -> Record {
        let start = magic.count + index * recordBytes
        return Record(
            key: UInt64(littleEndian: bytes.loadUnaligned(fromByteOffset: start, as: UInt64.self)),
            entry: UInt32(littleEndian: bytes.loadUnaligned(fromByteOffset: start + 8, as: UInt32.self)),
            length: UInt32(littleEndian: bytes.loadUnaligned(fromByteOffset: start + 12, as: UInt32.self)),
            offset: UInt64(littleEndian: bytes.loadUnaligned(fromByteOffset: start + 16, as: UInt64.self)))
    }

    /// Searches by galloping from `start`, which is fast for dense keys and logarithmic for sparse ones.
    private static func firstRecord(
        atLeast key: UInt64, _ bytes: UnsafeRawBufferPointer, _ start: Int, _ count: Int
    ) -> Int {
        func isBelow(_ index: Int) -> Bool { record(index, in: bytes).key < key }
        var low = start
        var step = 1
        while low + step <= count, isBelow(low + step - 1) {
            low += step
            step *= 2
        }
        return (low..<min(count, low + step)).partitioningIndex { !isBelow($0) }
    }
}
