internal import Testing

@testable internal import DockerfileFrontend

struct ExpansionTests {
    private static let variables = [
        "name": "value", "empty": "", "path": "a/b/c.tar.gz", "u": "übung", "with": "a b", "p": "b*",
    ]

    /// Pairs of a word and its expansion by BuildKit v0.33.
    static let words: [(String, String)] = [
        ("plain", "plain"), ("$name", "value"), ("${name}s", "values"), ("$unset.", "."), (#"\$name"#, "$name"),
        (#"a\ b"#, "a b"), ("'$name'", "$name"), ("\"$name\"", "value"), (#""\$name \x \\""#, #"$name \x \"#),
        ("${unset:-word}", "word"), ("${empty:-word}", "word"), ("${empty-word}", ""), ("${unset-word}", "word"),
        ("${name:-word}", "value"), ("${name:+word}", "word"), ("${empty:+word}", ""), ("${empty+word}", "word"),
        ("${unset:+word}", ""), ("${unset:-${name}}", "value"), ("${unset:-'a b'}", "a b"),
        ("${name:?no}", "value"), ("${path#*/}", "b/c.tar.gz"), ("${path##*/}", "c.tar.gz"),
        ("${path%.*}", "a/b/c.tar"), ("${path%%.*}", "a/b/c"), ("${path#x}", "a/b/c.tar.gz"),
        ("${path/b/X}", "a/X/c.tar.gz"), (#"${path//\//-}"#, "a-b-c.tar.gz"), ("${path/a*r/X}", "X.gz"),
        ("${path//?.}", "failed"), ("$", "$"), ("$$name", "name"), ("${u#?}", "bung"), ("$1x", "x"),
        ("${name", "failed"), ("${}", "failed"), ("${name:x}", "failed"), ("'open", "failed"), ("\"open", "failed"),
        ("${unset:?is needed}", "failed"), ("${empty:?}", "failed"), ("${name^}", "failed"), ("a\\", "a"),
        // Special and positional parameters are treated as unset variables.
        ("a$?b", "ab"), ("a$!b", "ab"), ("a$-b", "ab"), ("a$10b", "ab"), ("${?}", ""), ("${10}b", "b"), ("$@$*$#", ""),
        ("'$$'", "$$"), ("${#name}", "failed"), ("$name.", "value."), ("$näme", ""),
        // Quotes are removed from patterns and replacements, backslashes only from patterns.
        (#"${path//\//\/}"#, #"a\/b\/c.tar.gz"#), (#"${path/b/\\}"#, #"a/\\/c.tar.gz"#),
        ("${path//'.'/-}", "a/b/c-tar-gz"), ("${path%\".\"*}", "a/b/c.tar"), ("${path#\"a\"}", "/b/c.tar.gz"),
        (#"${path/\./-}"#, "failed"), (#"${path#\*}"#, "a/b/c.tar.gz"), (#"${p/\*/x}"#, "bx"),
        ("${path//*/x}", "x"), ("${empty//*/x}", "x"), ("${unset/*/x}", "x"), ("${with// /-}", "a-b"),
        ("${path/b/$name}", "a/value/c.tar.gz"), ("${path/$p/x}", "a/x"), ("${name/a}", "failed"),
        ("${name/a/b", "failed"),
        ("${name:0:2}", "failed"), ("${name:#v}", "failed"), ("${name%%e}", "valu"), ("${name%}", "value"),
        (#"${unset:-a\}b}"#, "a}b"), ("${unset:-<< x}", "<< x"), ("a << b", "a << b"),
    ]

    @Test(arguments: words)
    func `words expand as in BuildKit`(word: String, expected: String) {
        let outcome = try? WordExpander.expand(word, options: .init()) { Self.variables[$0] }
        #expect((outcome?.text ?? "failed") == expected)
    }

    @Test func `errors name the word and the reason`() {
        #expect(throws: DockerfileError(.unsetVariable, #"failed to process "${x:?is needed}": x: is needed"#)) {
            try WordExpander.expand("${x:?is needed}", options: .init()) { _ in nil }
        }
        #expect(
            throws: DockerfileError(.unsetVariable, #"failed to process "${x?}": x: is not allowed to be unset"#)
        ) { try WordExpander.expand("${x?}", options: .init()) { _ in nil } }
    }

    @Test func `unset variables and quotes can be preserved`() throws {
        var options = WordExpander.Options()
        options.keepsQuotes = true
        options.keepsUnknown = true
        let outcome = try WordExpander.expand(#"echo "$a" '$b' ${c} ${d#x} $name"#, options: options) {
            Self.variables[$0]
        }
        #expect(outcome.text == #"echo "$a" '$b' ${c} ${d#x} value"#)
    }

    @Test func `values split into words outside quotes only`() throws {
        #expect(try WordExpander.expand("$with x", options: .init()) { Self.variables[$0] }.words == ["a", "b", "x"])
        #expect(try WordExpander.expand("\"$with\" x", options: .init()) { Self.variables[$0] }.words == ["a b", "x"])
    }

    @Test func `growth and nesting are bounded`() {
        let long = String(repeating: "x", count: DockerfileLimits.expansionBytesMax / 2 + 1)
        #expect(throws: DockerfileError.self) { try WordExpander.expand("$a$a", options: .init()) { _ in long } }
        let deep = String(repeating: "${x:-", count: 100) + String(repeating: "}", count: 100)
        #expect(throws: DockerfileError.self) { try WordExpander.expand(deep, options: .init()) { _ in nil } }
    }
}
