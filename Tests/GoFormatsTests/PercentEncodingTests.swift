import GoFormats
import Testing

struct PercentEncodingTests {
    @Test func `reserved and non-ASCII bytes are escaped unless they are kept`() {
        #expect(PercentEncoding.encode("a~/ :é\n", keeping: "/") == "a~/%20%3A%C3%A9%0A")
    }

    @Test(arguments: [("%C3%a9%20", "é "), ("%20%zz", "%20%zz"), ("a%2", "a%2")])
    func `text is decoded only if all its escapes are valid`(text: String, expected: String) {
        #expect(PercentEncoding.decode(text[...]) == expected)
    }
}
