import ArchiveFixtures
internal import OCI
internal import Testing

@testable internal import Archive

@Suite struct ArchiveStreamTests {
    @Test func `peeking at the first bytes does not consume them`() throws {
        for archive in ArchiveSamples.all() {
            let stream = ArchiveStream(ArchiveBytes(archive), .hashed)
            let start = try stream.start(TarReader.blockBytes)
            #expect(TarReader.isHeader(start))
            #expect(stream.position == 0)
            var reader = TarReader(stream)
            #expect(try reader.next() != nil)
            let whole = ArchiveStream(ArchiveBytes(archive), .hashed)
            #expect(try stream.digest() == whole.digest())
        }
    }

    @Test func `a stream of many buffers has the digest of its bytes, and can be dropped while it is hashed`() throws {
        let bytes = (1...30).flatMap { [UInt8](repeating: $0, count: 100_003) }
        #expect(try ArchiveStream(ArchiveBytes(bytes), .hashed).digest() == Digest.of(bytes))
        #expect(try ArchiveStream(ArchiveBytes(bytes), .hashed).bytes(1) == [1])
    }

    @Test func `peeking at a short stream returns all of its bytes`() throws {
        #expect(try ArchiveStream(ArchiveBytes([])).start(512) == [])
        let stream = ArchiveStream(ArchiveBytes([1, 2, 3]))
        #expect(try stream.start(512) == [1, 2, 3])
        #expect(try stream.start(2) == [1, 2])
        #expect(try stream.bytes(3) == [1, 2, 3])
        #expect(throws: ArchiveError.truncated(atByte: 3)) { try stream.bytes(1) }
    }

    @Test func `a truncated compressed stream fails when it is read to its end`() throws {
        var archive = ArchiveSamples.all()[2]
        archive.removeLast(8)
        let stream = ArchiveStream(ArchiveBytes(archive))
        #expect(throws: ArchiveError.self) { try stream.finish() }
    }

    @Test func `a plain stream does not decompress data that looks compressed`() throws {
        let compressed = ArchiveSamples.all()[2]
        let stream = ArchiveStream(ArchiveBytes(compressed), .plain)
        #expect(try stream.bytes(compressed.count) == compressed)
        #expect(try ArchiveStream(ArchiveBytes(compressed), .hashed).digest() != Digest.of(compressed))
        #expect(try ArchiveStream(ArchiveBytes([1, 2]), .hashed).digest() == Digest.of([1, 2]))
    }

    @Test func `a stream fails when it exceeds its size limit`() throws {
        let stream = ArchiveStream(ArchiveBytes([UInt8](repeating: 1, count: 600)), maximum: 599)
        #expect(throws: ArchiveError.tooLarge(maximum: 599)) { try stream.finish() }
    }

    @Test func `text, zeros and headers with a bad checksum are not detected as tar`() throws {
        var header = TarWriter.header(TarEntry(name: Array("f".utf8), kind: .file))
        #expect(TarReader.isHeader(header))
        #expect(!TarReader.isHeader(Array(header.dropLast())))
        header[0] += 1
        #expect(!TarReader.isHeader(header))
        #expect(!TarReader.isHeader([UInt8](repeating: 0, count: 512)))
        #expect(!TarReader.isHeader([UInt8](repeating: UInt8(ascii: "0"), count: 512)))
    }
}
