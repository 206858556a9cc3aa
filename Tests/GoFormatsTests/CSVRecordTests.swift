import GoFormats
import Testing

struct CSVRecordTests {
    @Test(
        arguments: [
            ("a,,b", ["a", "", "b"]), (#""a,b",c"#, ["a,b", "c"]), (#""a""b""#, [#"a"b"#]), (#"k="a,b""#, ["k=a,b"]),
            (#""a"#, nil),
        ] as [(String, [String]?)])
    func `a record is split at commas outside quotes`(text: String, fields: [String]?) {
        #expect(CSVRecord.fields(of: text) == fields)
    }

    @Test func `quotes inside a field can be kept`() {
        #expect(CSVRecord.fields(of: #""a",k=="b""#, keepsInnerQuotes: true) == ["a", #"k=="b""#])
    }
}
