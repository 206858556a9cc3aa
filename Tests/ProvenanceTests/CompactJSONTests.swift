import Foundation
import Testing

@testable import Provenance

@Suite struct CompactJSONTests {
    @Test func `a text is read as Foundation reads it, and no part of it is`() throws {
        let text = Array(#"{"a":[1,-2,true,false,null,{},[]],"b\"":"\\","ä":"\u00e4\n\"]},","":{"c":""}}"#.utf8)
        #expect(CompactJSON.node(of: text) == (try JSONDecoder().decode(JSONNode.self, from: Data(text))))
        #expect(text.indices.allSatisfy { CompactJSON.node(of: Array(text[..<$0])) == nil })
    }

    @Test(arguments: ["[1.5]", "[1, 2]", "[18446744073709551615]", "[1,]", "{}{}", String(repeating: "[", count: 99)])
    func `other forms are left to Foundation`(text: String) { #expect(CompactJSON.node(of: Array(text.utf8)) == nil) }
}
