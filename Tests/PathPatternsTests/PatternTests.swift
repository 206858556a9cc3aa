import PathPatterns
import Testing

@Suite struct PatternTests {
    @Test(arguments: [
        ("abc", "abc", true), ("*", "abc", true), ("*c", "abc", true), ("a*/b", "abc/b", true),
        ("a*/b", "a/c/b", false),
        ("a*b*c*d*e*/f", "axbxcxdxexxx/f", true), ("a*b?c*x", "abxbbxdbxebxczzx", true),
        ("a*b?c*x", "abxbbxdbxebxczzy", false), ("ab[c]", "abc", true), ("ab[b-d]", "abc", true),
        ("ab[^e-g]", "abc", true),
        ("a\\*b", "a*b", true), ("a\\*b", "ab", false), ("a?b", "a☺b", true), ("a[^a]b", "a☺b", true),
        ("a?b", "a/b", false),
        ("*x", "xxx", true), ("", "", true), ("*", "a/b", false), ("x", "", false),
    ])
    func `patterns match as in Go`(pattern: String, name: String, expected: Bool) throws {
        #expect(try GoPattern(pattern).matches(name) == expected)
    }

    @Test(arguments: ["[a", "a[", "[]a]", "[a-]", "a\\", "[-x]"])
    func `malformed patterns are rejected`(pattern: String) {
        #expect(throws: PatternError.self) { try GoPattern(pattern) }
    }

    @Test(arguments: [
        (["*.md"], "README.md", true), (["*.md"], "docs/a.md", false), (["**/*.md"], "docs/a.md", true),
        (["**/*.md"], "a.md", true), (["docs"], "docs/a/b", true), (["docs", "!docs/a"], "docs/a/b", false),
        (["docs", "!docs/a"], "docs/c", true), (["*", "!src"], "src/x", false), (["*", "!src"], "other", true),
        (["/foo/"], "foo/x", true), (["foo/**"], "foo/a/b", true), (["foo/**"], "foo", false),
        (["a/**/z"], "a/z", true),
        (["a/**/z"], "a/b/c/z", true), ([".git"], "sub/.git", false), (["!x", "x"], "x", true),
    ])
    func `the last matching pattern wins`(patterns: [String], path: String, expected: Bool) throws {
        #expect(try PatternMatcher(patterns).matches(path) == expected)
    }

    /// The expected values are those of buildx, except that it sends `vendor/a.go` as an empty file.
    @Test(arguments: [
        (["**.pem"], "certs/server.pem", true), (["**.pem"], "a.pem/b", true), (["**.pem"], "a.pemx", false),
        (["**secret"], "a/my-secret", true), (["**/secret"], "a/my-secret", false), (["a**"], "ab/c", true),
        (["a**z"], "ab/c/z", true), (["a**z"], "abz", false), (["a**/z"], "az", true), (["a/**.pem"], "a/b.pem", false),
        (["*.[[:digit:]]"], "log.1", true), ([#"key\d"#], "key7", true), (["a[^x]b"], "a/b", true),
        (["a+(b)$*"], "a+(b)$", true), (["a"], "a/\u{301}b", true), (["."], "a", false), (["*", "!."], "a", true),
        (["**/*.pem", "!certs"], "certs/a.pem", true), (["*", "**/*.pem", "!certs"], "certs/a.pem", false),
        (["*", "!**/*.go", "vendor"], "vendor/a.go", true), (["*", "!**.go"], "a/b.go", false),
    ])
    func `exclude patterns select the files that stock clients select`(
        patterns: [String], path: String, expected: Bool
    ) throws {
        #expect(try PatternMatcher(excludes: patterns).matches(path) == expected)
    }

    @Test func `a Windows path that is no valid escape is rejected`() {
        #expect(throws: PatternError.self) { try PatternMatcher(excludes: [#"certs\key.pem"#]) }
    }

    @Test(arguments: ["**.go", "a**/c", "a[^x]b/c"])
    func `a pattern that crosses directories inside a name is followed into them`(pattern: String) throws {
        #expect(try PatternMatcher([pattern]).mayMatchBelow("a/b"))
    }

    @Test func `an excluded directory is traversed only if an exception can match below it`() throws {
        let matcher = try PatternMatcher(["*", "!src/keep"])
        #expect(matcher.mayNegateBelow("src"))
        #expect(!matcher.mayNegateBelow("docs"))
        #expect(try PatternMatcher(["a/b/*.txt"]).mayMatchBelow("a"))
        #expect(!(try PatternMatcher(["a/b/*.txt"]).mayMatchBelow("c")))
    }

    @Test(.timeLimit(.minutes(1))) func `many wildcards in one pattern do not cause exponential backtracking`() throws {
        let matcher = try PatternMatcher([String(repeating: "**/a/", count: 20) + "b"])
        let directory = String(repeating: "a/", count: 60)
        #expect(matcher.matches(directory + "b"))
        #expect(!matcher.matches(directory + "c"))
    }
}
