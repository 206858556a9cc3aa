/// The compression of an archive, detected from its first bytes.
///
/// The raw value names the decompression program.
package enum ArchiveCompression: String, Sendable {
    case gzip, bzip2, xz, zstd

    /// Detects the compression from at least six bytes.
    ///
    /// Returns nil for other data, such as a plain tar file.
    package init?(startOf bytes: some Collection<UInt8>) {
        if bytes.starts(with: [0x1F, 0x8B]) {
            self = .gzip
        } else if bytes.starts(with: Array("BZh".utf8)) {
            self = .bzip2
        } else if bytes.starts(with: [0xFD, 0x37, 0x7A, 0x58, 0x5A, 0x00]) {
            self = .xz
        } else if bytes.starts(with: [0x28, 0xB5, 0x2F, 0xFD]) || Self.startsWithSkippableFrame(bytes) {
            self = .zstd
        } else {
            return nil
        }
    }

    /// Detects zstd's 16 kinds of skippable frames (RFC 8878 §3.1.2).
    ///
    /// pzstd starts every file with one.
    private static func startsWithSkippableFrame(_ bytes: some Collection<UInt8>) -> Bool {
        guard let first = bytes.first, first & 0xF0 == 0x50 else { return false }
        return bytes.dropFirst().starts(with: [0x2A, 0x4D, 0x18])
    }
}
