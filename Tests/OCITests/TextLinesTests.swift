internal import OCI
internal import Testing

@Suite struct TextLinesTests {
    @Test func `lines end with LF or CR LF, and with nothing else`() {
        #expect("a\r\n\r\nb\nc\rd\u{2028}e\r\n".lines == ["a", "", "b", "c\rd\u{2028}e", ""])
    }
}
