import GoFormats
import Testing

struct GoRegexpTests {
    @Test(
        arguments: [
            ("a+", "baac", "x", "bxc"), ("a+?", "baac", "x", "bxxc"), ("(a|ab)(c|bcd)", "abcd", "$1-$2", "a-bcd"),
            (
                "^docker.io/(.*)/(?P<name>[a-z0-9_-]+):(.*)$", "docker.io/library/alpine:3.20", "$1|${name}|$3",
                "library|alpine|3.20"
            ),
            (#"\d{2,3}"#, "1 12 1234", "#", "1 # #4"), (#"[^\w\s]"#, "a.b c!", "_", "a_b c_"),
            ("x*", "abc", "-", "-a-b-c-"), ("x*", "é😀", "-", "-é-😀-"), ("^(x*)$", "", "[$1]", "[]"),
            ("(?i)ALPINE", "alpine", "$0!", "alpine!"), (#"\Qa.c\E"#, "abc a.c", "x", "abc x"),
            ("(a)?b", "b", "[$1]", "[]"), ("(a)", "a", "$01|$1x|${1}x|$", "||ax|$"),
            ("a", "a", "$$1 ${2} $x", "$1  "), (#"\bb\b"#, "ab b", "x", "ab x"), ("[[:upper:]-]", "aB-", "x", "axx"),
            ("a{0}b", "ab", "x", "ax"), ("(a*)*b", "aab", "x", "x"), ("a.c", "a\nc", "x", "a\nc"),
            ("a{,2}", "a{,2}", "x", "x"), ("(?<n>a)", "a", "$n$n", "aa"), ("[(?<]", "P<", "x", "Px"),
            (#"\pL"#, "1é", "x", "1x"), (#"\B"#, "aéb", "x", "aéb"), ("^a", "aa", "x", "xa"),
        ] as [(String, String, String, String)])
    func `replacements equal those of Go`(pattern: String, text: String, template: String, result: String) throws {
        #expect(try GoRegexp(pattern).replacingAll(in: text, with: template) == result)
    }

    @Test(arguments: ["(", ")", "a**", "[a", "*a", #"\"#, #"\C"#, "[b-a]", "a{1001}", "(?z)a", "(?<=a)b"])
    func `an invalid pattern is rejected`(pattern: String) {
        let error = #expect(throws: RegexpError.self) { try GoRegexp(pattern) }
        #expect(error?.description.hasPrefix("error parsing regexp: ") == true)
    }

    @Test(arguments: ["(a|a)*(a+)+$b", "^(a?){50}a{50}b"])
    func `a pattern that would backtrack exponentially finishes`(pattern: String) throws {
        #expect(try !GoRegexp(pattern).matches(String(repeating: "a", count: 500)))
    }

    @Test(arguments: [
        "((a{1000}){1000}){1000}", #"\pL{1000}"#, String(repeating: "(a)", count: 300),
        String(repeating: "a", count: 20_000),
    ])
    func `a pattern that needs too much memory is rejected`(pattern: String) {
        #expect(throws: RegexpError.self) { try GoRegexp(pattern) }
    }

    @Test func `a replacement cannot grow without limit`() throws {
        let regexp = try GoRegexp(".+")
        let text = String(repeating: "a", count: 2_000)
        #expect(throws: RegexpError.self) {
            try regexp.replacingAll(in: text, with: String(repeating: "$0", count: 1_000))
        }
    }
}
