import GoFormats
import Testing

struct TimestampTests {
    @Test(
        arguments: [
            (0, 0, "1970-01-01T00:00:00Z"), (951_782_400, 0, "2000-02-29T00:00:00Z"), (-1, 0, "1969-12-31T23:59:59Z"),
            (1_700_000_000, 120_000_000, "2023-11-14T22:13:20.12Z"),
            (253_402_300_799, 1, "9999-12-31T23:59:59.000000001Z"),
            (.min, 0, "0001-01-01T00:00:00Z"), (.max, 0, "9999-12-31T23:59:59Z"),
        ] as [(Int64, UInt32, String)])
    func `times are formatted as RFC 3339 in UTC`(seconds: Int64, nanoseconds: UInt32, expected: String) {
        #expect(Timestamp(seconds: seconds, nanoseconds: nanoseconds).rfc3339 == expected)
    }

    @Test func `the fixed-width format has nine digits, also before 1970`() {
        #expect(Timestamp(unixNanoseconds: -500_000_000).rfc3339FixedWidth == "1969-12-31T23:59:59.500000000Z")
    }

    @Test(
        arguments: [
            ("2023-11-14T22:13:20.12Z", 1_700_000_000, 120_000_000), ("2000-02-29T01:30:00+01:30", 951_782_400, 0),
            ("1969-12-31T19:59:59-04:00", -1, 0), ("0001-01-01T00:00:00Z", -62_135_596_800, 0),
        ] as [(String, Int64, UInt32)])
    func `RFC 3339 times are parsed in any zone`(text: String, seconds: Int64, nanoseconds: UInt32) {
        #expect(Timestamp(rfc3339: text) == Timestamp(seconds: seconds, nanoseconds: nanoseconds))
    }

    @Test(arguments: [
        "", "2023-11-14T22:13:20", "2023-02-29T00:00:00Z", "2023-13-01T00:00:00Z", "2023-11-14T22:13:20.Z",
    ])
    func `an invalid RFC 3339 time is rejected`(text: String) { #expect(Timestamp(rfc3339: text) == nil) }

    @Test(
        arguments: [
            ("Sun, 06 Nov 1994 08:49:37 GMT", 784_111_777), ("Sunday, 06-Nov-94 08:49:37 GMT", 784_111_777),
            ("Sunday, 06-Nov-94 08:49:37 UTC", 784_111_777), ("Sun Nov  6 08:49:37 1994", 784_111_777),
            ("Thu, 01 Jan 1970 00:00:00 GMT", 0), ("Thu, 29 Feb 2024 12:00:00 GMT", 1_709_208_000),
            ("Saturday, 19-Dec-26 00:00:00 UTC", 1_797_638_400), ("Thu, 31 Dec 2026 23:59:59 GMT", 1_798_761_599),
            ("yesterday", nil), ("", nil), ("Wed, 29 Feb 2023 12:00:00 GMT", nil),
            ("Sun, 06 Nov 1994 24:00:00 GMT", nil),
            ("Sun, 06 Nov 1994 08:49:37 PST", nil), ("Sun, 06 Nov 1994 08:xx:49:37 GMT", nil),
            ("Sun, 06 Nov 1904 08:49:37 GMT", nil),
        ] as [(String, Int64?)])
    func `HTTP dates are parsed in all three forms`(text: String, expected: Int64?) {
        #expect(Timestamp(httpDate: text)?.seconds == expected)
    }
}
