import Testing

@testable import Worker

struct YAMLValueTests {
    @Test(arguments: [
        ("", YAMLValue.null), ("a:", .map(["a": .null])), ("a: 'null'", .map(["a": .text("null")])),
        ("a: |\n  x\n", .map(["a": .text("x\n")])), ("- &x 0666\n- *x", .list([.text("0666"), .text("0666")])),
        ("{\n\t\"a\":[\"\\/\"]\n}", .map(["a": .list([.text("/")])])),
        ("<<: {a: x, b: x}\nb: y", .map(["a": .text("x"), "b": .text("y")])),
    ])
    func `YAML and JSON documents are parsed`(text: String, expected: YAMLValue) throws {
        #expect(try YAMLValue(parsing: text) == expected)
    }

    @Test(arguments: ["a: b\na: c", "a: *missing", "&a [*a]", "[a]: b", "a: [b", "a: b\n- c"])
    func `an invalid document is rejected`(text: String) {
        #expect(throws: CDISpecError.self) { try YAMLValue(parsing: text) }
    }

    /// Each line repeats the previous one `copies` times.
    @Test(arguments: [(1, 100), (10, 12)])
    func `aliases cannot exceed the limits on depth and size`(copies: Int, lines: Int) {
        let chain = (1...lines).map { "- &a\($0) [" + String(repeating: "*a\($0 - 1), ", count: copies) + "]\n" }
        #expect(throws: CDISpecError.self) { try YAMLValue(parsing: "- &a0 x\n" + chain.joined()) }
    }
}
