internal import CDeflate
package import OCI
internal import Synchronization

/// The CRC-32 of content whose SHA-256 digest this process has computed, so that verifying it again is cheap.
///
/// CRC-32 takes 0.08 s per GB and SHA-256 at least 0.6 s. CRC-32 detects every single-bit error and misses random damage
/// with a probability of 2^-32. It does not resist forgery, so it is only used for data on the node's own disk.
/// Content without an entry, or whose checksum differs, is verified by its digest.
package final class ChecksumCache: Sendable {
    /// Smaller content is hashed in less time than it takes to open its file.
    private static let bytesMin = 2 << 10
    /// Entries in each of the two generations: about 9 GB of chunks in 5 MB of memory.
    private static let generationMax = 150_000

    /// The first 16 bytes of a digest.
    private struct Key: Hashable {
        var high: UInt64
        var low: UInt64

        init(_ digest: Digest) {
            (high, low) = digest.bytes.withUnsafeBytes {
                ($0.loadUnaligned(as: UInt64.self), $0.loadUnaligned(fromByteOffset: 8, as: UInt64.self))
            }
        }
    }

    private let generations = Mutex<(current: [Key: UInt32], previous: [Key: UInt32])>(([:], [:]))

    /// Creates an empty cache.
    package init() {}

    /// The CRC-32 of `bytes`, continued from the checksum of the bytes before them.
    package static func checksum(_ bytes: UnsafeRawBufferPointer, after previous: UInt32 = 0) -> UInt32 {
        bytes.isEmpty ? previous : libdeflate_crc32(previous, bytes.baseAddress, bytes.count)
    }

    /// The stored checksum of the content with this digest; nil when there is none.
    func checksum(of digest: Digest) -> UInt32? {
        let key = Key(digest)
        return generations.withLock { $0.current[key] ?? $0.previous[key] }
    }

    /// Stores the checksum of content that is known to have `digest`.
    package func insert(_ checksum: UInt32, for digest: Digest) {
        let key = Key(digest)
        generations.withLock { generations in
            if generations.current.count >= Self.generationMax { generations = ([:], generations.current) }
            generations.current[key] = checksum
        }
    }

    /// Stores the checksum of `bytes`, which are known to have `digest`.
    package func insert(_ bytes: UnsafeRawBufferPointer, for digest: Digest) {
        if bytes.count >= Self.bytesMin { insert(Self.checksum(bytes), for: digest) }
    }

    /// Whether `bytes`, which were read from the node's own disk, are the content with this digest.
    package func matches(_ bytes: UnsafeRawBufferPointer, _ digest: Digest) -> Bool {
        if bytes.count >= Self.bytesMin, let known = checksum(of: digest), known == Self.checksum(bytes) { return true }
        guard Digest.of(bytes) == digest else { return false }
        insert(bytes, for: digest)
        return true
    }
}
