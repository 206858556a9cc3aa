import GoFormats
import Testing

@Suite struct TextFileTests {
    private static let mark: [UInt8] = [0xEF, 0xBB, 0xBF]

    private static func bytes(_ text: String) -> [UInt8] { Array(text.utf8) }

    private static let refused: [([UInt8], Int, TextFileError.Cause)] = [
        ([0xFF, 0xFE, 0x61, 0], 1, .utf16), ([0xFE, 0xFF, 0x65, 0xE5], 1, .utf16), ([0x61, 0, 0x0A, 0], 1, .nul),
        (bytes("a\r\nb\r\nc\0d\0"), 3, .nul), (bytes("a\n\u{FEFF}b\n"), 2, .byteOrderMark),
        (bytes("\u{FEFF}a\n\nb\u{FEFF}"), 3, .byteOrderMark), (mark + mark, 1, .byteOrderMark),
        (bytes("a\nENV A=caf") + [0xE9], 2, .otherEncoding), (bytes("a=b#") + [0xE9], 1, .otherEncoding),
    ]

    @Test(arguments: ["", "a", "é\r\nb\n"])
    func `a leading byte order mark changes nothing`(text: String) throws {
        #expect(try TextFile.text(of: Self.bytes(text), named: "f") == text)
        #expect(try TextFile.text(of: Self.mark + Self.bytes(text), named: "f") == text)
    }

    @Test func `a byte in Latin-1 leaves the following lines intact`() throws {
        #expect(try TextFile.text(of: [0x23, 0xE9, 0x0A, 0x61], named: "f") == "#\u{FFFD}\na")
        #expect(try TextFile.text(of: Self.bytes("a # ") + [0xE9], named: "f") == "a # \u{FFFD}")
        #expect(try TextFile.text(of: [0xE9], named: "f", hasFreeText: true) == "\u{FFFD}")
    }

    @Test func `a key or a token may have comments and be wrapped`() {
        #expect(TextFile.word(in: "# for CI\r\n abc.\ndef \n") == "abc.def")
    }

    @Test(arguments: refused)
    func `what is not UTF-8 text is refused with its line`(bytes: [UInt8], line: Int, cause: TextFileError.Cause) {
        let error: TextFileError? = #expect(throws: TextFileError.self) { try TextFile.text(of: bytes, named: "f") }
        #expect(error?.line == line)
        #expect(error?.cause == cause)
    }
}
