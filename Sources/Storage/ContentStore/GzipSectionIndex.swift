internal import COpenSSL
package import OCI
internal import Synchronization

/// Locates the compressed sections of the gzip blobs that this process has written, so that they can be copied.
///
/// The index is only in memory. A copied section is therefore what the same library would produce again, and a blob
/// never depends on what was indexed.
package final class GzipSectionIndex: Sendable {
    /// Entries in each of the two generations: about 3 GB of archives in 1 MB of memory.
    private static let generationMax = 4096

    /// Everything that determines a section's compressed bytes.
    ///
    /// The content is identified by Poly1305 (RFC 8439), which is several times as fast as SHA-256. Neither the secret nor
    /// a tag leaves the process, so two sections of 1 MiB that anyone has chosen collide with a probability of 2⁻⁸⁷.
    package struct Key: Sendable, Hashable {
        private static let secret = (0..<32).map { _ in UInt8.random(in: 0 ... .max) }

        private var tag = SIMD2<UInt64>()
        private let level: Int
        private let isWithinFile: Bool

        package init(plain: [UInt8], level: Int, isWithinFile: Bool = false) {
            self.level = level
            self.isWithinFile = isWithinFile
            withUnsafeMutableBytes(of: &tag) { tag in
                let made = EVP_Q_mac(
                    nil, "POLY1305", nil, nil, nil, Self.secret, Self.secret.count, plain, plain.count,
                    tag.bindMemory(to: UInt8.self).baseAddress, tag.count, nil)
                guard made == nil else { return }
                // OpenSSL's FIPS provider has no Poly1305.
                ERR_clear_error()
                tag.copyBytes(from: Digest.of(Self.secret + plain).bytes.prefix(tag.count))
            }
        }
    }

    /// A section's place in its blob, and the CRC-32 of its compressed bytes.
    package struct Section: Sendable {
        fileprivate let key: Key
        fileprivate let offset: Int64
        fileprivate let count: Int
        fileprivate let checksum: UInt32

        package init(_ key: Key, compressed: [UInt8], at offset: Int64) {
            self.key = key
            self.offset = offset
            count = compressed.count
            checksum = compressed.withUnsafeBytes { ChecksumCache.checksum($0) }
        }
    }

    private typealias Generation = [Key: (blob: Digest, section: Section)]

    private let generations = Mutex<(current: Generation, previous: Generation)>(([:], [:]))
    private let hitCount = Atomic<Int>(0)

    /// The number of sections that `compressed` has returned.
    package var hits: Int { hitCount.load(ordering: .relaxed) }

    /// Adds the sections of a stored blob, replacing those of older blobs, which are evicted first.
    package func record(_ sections: [Section], of blob: Digest) {
        generations.withLock { generations in
            for section in sections {
                if generations.current.count >= Self.generationMax { generations = ([:], generations.current) }
                generations.current[section.key] = (blob, section)
            }
        }
    }

    /// Reads a section without marking its blob as used; nil if it is unknown, evicted or damaged.
    package func compressed(_ key: Key, in content: ContentStore) -> [UInt8]? {
        guard let (blob, section) = generations.withLock({ $0.current[key] ?? $0.previous[key] }),
            let reader = try? BlobReader(path: content.path(of: blob), digest: blob),
            let bytes = try? reader.bytes(at: section.offset, count: section.count), bytes.count == section.count,
            bytes.withUnsafeBytes({ ChecksumCache.checksum($0) }) == section.checksum
        else { return nil }
        hitCount.add(1, ordering: .relaxed)
        return bytes
    }
}
