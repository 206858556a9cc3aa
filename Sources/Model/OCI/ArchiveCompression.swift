/// How an archive is compressed, seen from its first bytes; the raw value is the program that decompresses it.
package enum ArchiveCompression: String, Sendable {
    case gzip, bzip2, xz, zstd

    /// Nil for bytes that begin like none of them, as a plain tar does.
    ///
    /// Six bytes are enough for each.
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

    /// Frames without content, any of 16 kinds (RFC 8878 §3.1.2): pzstd begins every file with one.
    private static func startsWithSkippableFrame(_ bytes: some Collection<UInt8>) -> Bool {
        guard let first = bytes.first, first & 0xF0 == 0x50 else { return false }
        return bytes.dropFirst().starts(with: [0x2A, 0x4D, 0x18])
    }
}
