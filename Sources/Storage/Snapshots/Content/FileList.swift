internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// The stored files that a layer names, with their disk usage, so that garbage collection need not decode manifests.
///
/// It is cached beside the manifest: 24 bytes per file, which are the key and the usage, and then a CRC-32, all
/// little-endian. The cache is not synced, and a missing or damaged one is made again.
struct FileList {
    private static let recordBytes = 24
    private static let checksumBytes = 4

    private var bytes: [UInt8] = []

    /// Reads the list of a layer in `directory`; it is empty if the manifest is missing or damaged.
    init(of layer: Digest, in directory: LayerDirectory, _ files: FileStore) throws(SnapshotError) {
        if let cached = try? readFile(directory.fileListPath), cached.count % Self.recordBytes == Self.checksumBytes,
            cached.suffix(Self.checksumBytes).elementsEqual(Self.checksum(cached.dropLast(Self.checksumBytes)))
        {
            bytes = cached
            return
        }
        guard let manifest = try directory.manifest(of: layer) else { return }
        for key in Set(files.keys(of: manifest)) {
            let usage = Int64(stat.of(files.path(of: key))?.st_blocks ?? 0) * 512
            withUnsafeBytes(of: key.bits.littleEndian) { bytes += $0 }
            withUnsafeBytes(of: usage.littleEndian) { bytes += $0 }
        }
        bytes += Self.checksum(bytes[...])
        // The disk may be full.
        _ = try? FileDescriptor.create(directory.fileListPath, content: bytes)
    }

    /// Inverted, because the CRC-32 of an empty list is 0, as are the bytes of a file that a power failure has torn.
    private static func checksum(_ records: ArraySlice<UInt8>) -> [UInt8] {
        withUnsafeBytes(of: (~records.withUnsafeBytes { ChecksumCache.checksum($0) }).littleEndian) { Array($0) }
    }

    var files: [(key: FileKey, bytes: Int64)] {
        bytes.withUnsafeBytes { raw in
            (0..<raw.count / Self.recordBytes).map { index in
                let start = index * Self.recordBytes
                return (
                    FileKey(bits: UInt128(littleEndian: raw.loadUnaligned(fromByteOffset: start, as: UInt128.self))),
                    Int64(littleEndian: raw.loadUnaligned(fromByteOffset: start + 16, as: Int64.self))
                )
            }
        }
    }
}
