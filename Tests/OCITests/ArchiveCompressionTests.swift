import OCI
import Testing

@Suite struct ArchiveCompressionTests {
    @Test(
        arguments: [
            ([0x1F, 0x8B, 8], ArchiveCompression.gzip), (Array("BZh9".utf8), .bzip2),
            ([0xFD, 0x37, 0x7A, 0x58, 0x5A, 0], .xz), ([0x28, 0xB5, 0x2F, 0xFD], .zstd),
            // The first frame that pzstd 1.5.4 writes, and the last of the 16 skippable frame types.
            ([0x50, 0x2A, 0x4D, 0x18, 4, 0, 0, 0], .zstd), ([0x5F, 0x2A, 0x4D, 0x18], .zstd),
        ] as [([UInt8], ArchiveCompression)])
    func `compression is detected from magic bytes`(bytes: [UInt8], compression: ArchiveCompression) {
        #expect(ArchiveCompression(startOf: bytes) == compression)
    }

    @Test(arguments: [[], [0x1F], [0x60, 0x2A, 0x4D, 0x18], Array("P*M".utf8), Array("usr/".utf8)] as [[UInt8]])
    func `other data is detected as uncompressed`(bytes: [UInt8]) {
        #expect(ArchiveCompression(startOf: bytes) == nil)
    }
}
