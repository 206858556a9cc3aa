import GoFormats
import Testing

struct GoDurationTests {
    @Test(
        arguments: [
            ("1h30m", 5_400_000_000_000), ("1.5s", 1_500_000_000), ("-2ms", -2_000_000), ("0", 0), (".5us", 500),
            ("1.005s", 1_005_000_000), ("-9223372036854775808ns", .min),
        ] as [(String, Int64)])
    func `durations are parsed like time.ParseDuration`(text: String, nanoseconds: Int64) {
        #expect(GoDuration.nanoseconds(text) == nanoseconds)
    }

    @Test(arguments: ["", "5", "h", "1x", ".s", "-", "1..2s", "99999999999h"])
    func `an invalid duration is rejected`(text: String) { #expect(GoDuration.nanoseconds(text) == nil) }

    @Test(arguments: [("90", 90), ("1m30s", 90), ("1m30", nil), ("0", 0), ("-1s", nil), ("", nil)] as [(String, Int?)])
    func `an option may omit the unit of seconds but not be negative`(text: String, seconds: Int?) {
        #expect(GoDuration.parse(text) == seconds.map { Duration.seconds($0) })
    }

    @Test func `settings may have days, which a Dockerfile's durations cannot, as in Go`() {
        #expect(["7d", "1d12h", "0.5d"].map(GoDuration.parse) == [168, 36, 12].map { .seconds($0 * 3_600) })
        #expect(GoDuration.nanoseconds("7d") == nil && GoDuration.parse("d") == nil)
    }

    @Test(arguments: [
        ("0", "0s"), ("30s", "30s"), ("5m", "5m0s"), ("1h30m", "1h30m0s"), ("1500ms", "1.5s"), ("10us", "10µs"),
    ])
    func `durations are formatted like Duration.String`(text: String, expected: String) throws {
        #expect(GoDuration.format(nanoseconds: try #require(GoDuration.nanoseconds(text))) == expected)
    }

    @Test(arguments: [(0, "0s"), (10, "10s"), (600, "10m"), (90, "1m30s"), (86_400, "24h"), (4_200, "1h10m")])
    func `the short format omits trailing zero units`(seconds: Int, expected: String) {
        #expect(GoDuration.format(.seconds(seconds)) == expected)
    }
}
