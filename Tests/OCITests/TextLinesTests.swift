internal import OCI
internal import Testing

@Suite struct TextLinesTests {
    @Test func `only LF and CR LF end a line`() {
        #expect("a\r\n\r\nb\nc\rd\u{2028}e\r\n".lines == ["a", "", "b", "c\rd\u{2028}e", ""])
    }
}
