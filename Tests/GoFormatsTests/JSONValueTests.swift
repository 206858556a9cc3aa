import Foundation
import GoFormats
import Testing

struct JSONValueTests {
    private static let sample = Array(#"{"":{"c":""},"a":[1,-2,1.5,true,false,null,{},[]],"b\"":"\u00e4\n\"]},"}"#.utf8)

    @Test func `members keep their order and nil members are omitted`() {
        let missing: String? = nil
        #expect(
            JSONValue(["b": 1, "c": missing, "a": ["x"], "d": UInt64.max]).text
                == #"{"b":1,"a":["x"],"d":18446744073709551615}"#)
    }

    @Test func `omitempty drops zero values but keeps empty objects`() {
        let value = JSONValue(omittingEmpty: ["a": 0, "b": "", "c": false, "d": [String](), "e": JSONValue([:])])
        #expect(value.text == #"{"e":{}}"#)
    }

    @Test func `strings are escaped as in Go`() {
        #expect("<&\u{2028}\u{1}\u{8}/é".json.text == #""\u003c\u0026\u2028\u0001\b/é""#)
    }

    @Test func `indentation leaves strings and empty containers alone`() {
        let value = JSONValue(["a": ["[,"], "b": JSONValue.raw(Array("{}".utf8))])
        #expect(String(decoding: value.indented, as: UTF8.self) == "{\n  \"a\": [\n    \"[,\"\n  ],\n  \"b\": {}\n}")
    }

    @Test func `the parser agrees with JSONDecoder`() throws {
        #expect(JSONValue(parsing: Self.sample) == (try JSONDecoder().decode(JSONValue.self, from: Data(Self.sample))))
    }

    @Test func `every truncation of a document is rejected`() {
        #expect(Self.sample.indices.allSatisfy { JSONValue(parsing: Array(Self.sample[..<$0])) == nil })
    }

    @Test(arguments: [
        "[1,]", "{}{}", "01", "1.", "tru", #""\x""#, "{1:2}",
        String(repeating: "[", count: 200) + String(repeating: "]", count: 200),
    ])
    func `invalid or deeply nested text is rejected`(text: String) {
        #expect(JSONValue(parsing: Array(text.utf8)) == nil)
        #expect(RawJSONObject.compact(Array(text.utf8)) == nil)
    }

    @Test func `a raw object sorts its members and preserves their values`() {
        let object = RawJSONObject(Array(#"{ "b": {"z": 1.0, "a": "< \u00e4"}, "a": [ ] }"#.utf8))
        #expect(object?.json.text == #"{"a":[],"b":{"z":1.0,"a":"\u003c \u00e4"}}"#)
    }
}
