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
    /// False if the manifest is missing or damaged.
    private(set) var isIntact: Bool = true

    /// Reads the list of a layer in `directory`; it is empty if the manifest is missing or damaged.
    init(of layer: Digest, in directory: LayerDirectory, _ files: FileStore) throws(SnapshotError) {
        if let cached = Self.readChecked(directory.fileListPath) {
            bytes = cached
            return
        }
        guard let manifest = try directory.manifest(of: layer) else {
            isIntact = false
            return
        }
        var seen: Set<FileKey> = []
        for entry in manifest.entries {
            guard let key = files.key(of: entry.kind), seen.insert(key).inserted else { continue }
            let loose = stat.of(files.path(of: key)).map { Int64($0.st_blocks) * 512 }
            withUnsafeBytes(of: key.bits.littleEndian) { bytes += $0 }
            withUnsafeBytes(of: (loose ?? Self.usage(of: entry.kind)).littleEndian) { bytes += $0 }
        }
        // The disk may be full.
        _ = try? FileDescriptor.create(directory.fileListPath, content: bytes + Self.checksum(bytes[...]))
    }

    /// Estimates a file's disk usage, with blocks of 4 KiB.
    static func usage(of kind: LayerEntry.Kind) -> Int64 { usage(ofBytes: kind.dataBytes) }

    static func usage(ofBytes bytes: Int64) -> Int64 { (bytes + 4_095) & ~4_095 }

    /// Returns the bytes of a file before their `checksum`; nil if it is missing or damaged.
    static func readChecked(_ path: String) -> [UInt8]? {
        guard var bytes = try? readFile(path),
            bytes.suffix(checksumBytes) == checksum(bytes.dropLast(checksumBytes))[...]
        else { return nil }
        bytes.removeLast(checksumBytes)
        return bytes
    }

    /// Inverted, because the CRC-32 of an empty list is 0, as are the bytes of a file that a power failure has torn.
    static func checksum(_ records: ArraySlice<UInt8>) -> [UInt8] {
        withUnsafeBytes(of: (~records.withUnsafeBytes { ChecksumCache.checksum($0) }).littleEndian) { Array($0) }
    }

    var count: Int { bytes.count / Self.recordBytes }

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
