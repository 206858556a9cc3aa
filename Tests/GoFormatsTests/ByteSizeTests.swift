import GoFormats
import Testing

struct ByteSizeTests {
    @Test(
        arguments: [("20GB", 21_474_836_480), ("512 MiB", 536_870_912), ("1.5k", 1_536), ("7", 7), ("7b", 7)]
            as [(String, Int64)])
    func `units are powers of 1024 by default`(text: String, bytes: Int64) { #expect(ByteSize.parse(text) == bytes) }

    @Test(arguments: [("512MB", 512_000_000), ("1GiB", 1_073_741_824), ("1m", 1_048_576)] as [(String, Int64)])
    func `decimal units change only the two-letter suffixes`(text: String, bytes: Int64) {
        #expect(ByteSize.parse(text, units: .decimal) == bytes)
    }

    @Test(arguments: ["", "x", "-1", "1XB", "inf", "1e30"])
    func `an invalid size is rejected`(text: String) { #expect(ByteSize.parse(text) == nil) }

    @Test(arguments: [(999, "999B"), (1_000, "1.0kB"), (1_260_000, "1.3MB"), (.max, "9223.4PB")] as [(Int64, String)])
    func `sizes are formatted in powers of 1000`(bytes: Int64, text: String) { #expect(ByteSize.format(bytes) == text) }

    @Test(arguments: [(0, "0B"), (1_500, "1500B"), (204_800, "200KiB"), (2_097_152, "2MiB")] as [(Int64, String)])
    func `limits are formatted without rounding`(bytes: Int64, text: String) {
        #expect(ByteSize.formatExact(bytes) == text)
    }
}
