import ArchiveFixtures
internal import Testing

@testable internal import Archive

@Suite struct GzipDecoderTests {
    private static let plain = (0..<70_000).map { UInt8(truncatingIfNeeded: $0 * $0 >> 9) }

    /// Decodes `packed`, offering at most `inputBytes` and `outputBytes` at a time; returns nil if it is truncated.
    private func decode(_ packed: [UInt8], inputBytes: Int, outputBytes: Int) throws -> [UInt8]? {
        let decoder = GzipDecoder()
        let output = UnsafeMutableRawBufferPointer.allocate(byteCount: outputBytes, alignment: 1)
        defer { output.deallocate() }
        var (rest, plain) = (packed[...], [UInt8]())
        while true {
            var input = Array(rest.prefix(inputBytes))
            let (consumed, produced) = try input.withUnsafeMutableBytes { try decoder.decode($0, into: output) }
            plain += output[..<produced]
            if rest.isEmpty, produced == 0 { return decoder.isAtBoundary ? plain : nil }
            rest = rest.dropFirst(consumed)
        }
    }

    @Test(arguments: [1, 7, 1 << 20], [100, 1 << 20])
    func `members with optional header fields and padding are decoded in any pieces`(input: Int, output: Int) throws {
        let member = ArchiveSamples.gzipped(Self.plain)
        var named = member
        // RFC 1952 §2.3.1: FEXTRA, FNAME and FCOMMENT.
        named[3] = 4 | 8 | 16
        named.insert(contentsOf: [2, 0, 1, 1] + Array("name\0comment\0".utf8), at: 10)
        let packed = [named, ArchiveSamples.gzipped([]), member, [0, 0, 0]].flatMap { $0 }
        #expect(try decode(packed, inputBytes: input, outputBytes: output) == Self.plain + Self.plain)
    }

    @Test func `a wrong checksum or length and a truncation are detected`() throws {
        let member = ArchiveSamples.gzipped(Self.plain)
        for count in 1...8 {
            var damaged = member
            damaged[member.count - count] ^= 1
            #expect(throws: ArchiveError.self) { try decode(damaged, inputBytes: 1 << 20, outputBytes: 1_000) }
            #expect(try decode(Array(member.dropLast(count)), inputBytes: 1 << 20, outputBytes: 1_000) == nil)
        }
    }

    @Test func `damage after the first bytes does not prevent peeking at them`() throws {
        var damaged = ArchiveSamples.gzipped(Array(Self.plain[..<2_000]))
        damaged[damaged.count - 8] ^= 1
        let stream = ArchiveStream(ArchiveBytes(damaged))
        #expect(try stream.start(512) == Array(Self.plain[..<512]))
        #expect(throws: ArchiveError.self) { try stream.finish() }
    }
}
