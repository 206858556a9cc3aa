internal import Testing

@testable internal import DockerfileFrontend

struct SyntaxTests {
    private func read(_ text: String) throws -> [RawInstruction] { try LineReader(text).instructions }

    @Test func `continuation lines are joined and comments between them are dropped`() throws {
        let raw = try read("RUN a \\\n  # note\n\n  b \\\n  c\nCMD x\n")
        #expect(raw.map(\.arguments) == ["a   b   c", "x"])
        #expect(raw.map(\.lines) == [LineRange(1, 5), LineRange(6, 6)])
    }

    @Test func `a doubled escape character does not continue the line`() throws {
        #expect(try read("RUN a\\\\\nCMD b").map(\.name) == ["RUN", "CMD"])
    }

    @Test func `the escape directive changes the escape character`() throws {
        #expect(try read("# escape=`\nRUN dir c:\\ `\n  x").map(\.arguments) == ["dir c:\\   x"])
    }

    @Test func `directives end at the first line that is not a directive`() throws {
        let result = try LineReader("# note\n# escape=`\nRUN a \\\n b")
        #expect(result.directives.escape == "\\")
        #expect(throws: DockerfileError.self) { try LineReader("# escape=\\\n# escape=`\nRUN a") }
    }

    @Test func `heredocs are read in full`() throws {
        let raw = try read("RUN <<A cat <<-'B'\n$x # y\nA\n\tb\n\tB\nCMD z")
        #expect(raw[0].heredocs.map(\.name) == ["A", "B"])
        #expect(raw[0].heredocs.map(\.expands) == [true, false])
        #expect(raw[0].heredocs.map(\.text) == ["$x # y\n", "b\n"])
        #expect(raw[0].lines == LineRange(1, 5))
        #expect(raw[1].name == "CMD")
        #expect(throws: DockerfileError.self) { try read("RUN <<A\nx") }
    }

    @Test func `CR LF line endings are stripped`() throws {
        #expect(try read("FROM a\r\nRUN b \\\r\n c\r\n").map(\.arguments) == ["a", "b  c"])
        let windows =
            "# escape=`\r\nFROM a\r\nRUN b `\r\n  # note\r\n\r\n c:\\d\r\nCOPY <<E /\r\nx\r\nE\r\nCMD e\r\n"
        let raw = try read(windows)
        #expect(raw.map(\.arguments) == ["a", "b  c:\\d", "<<E /", "e"])
        #expect(raw[2].heredocs.map(\.text) == ["x\n"])
        #expect(try read("FROM a\nCOPY <<E /\nx\r\nE\n")[1].heredocs.map(\.text) == ["x\r\n"])
    }

    @Test func `comments attach to the next instruction across empty lines, but not across empty comments`() throws {
        let text =
            "# check=skip=A\n# check=skip=B\nRUN a\n# one\n\n# two\nRUN b\n# three\n#\n  # four\nRUN c \\\n# five\n d\nRUN e"
        #expect(throws: DockerfileError.self) { try read(text) }
        #expect(
            try read(String(text.dropFirst(15))).map(\.comments) == [[], ["one", "two"], ["four"], []])
    }

    @Test(arguments: [
        (#"["a","b"]"#, ExecForm.strings(["a", "b"])), (" [ ] ", .strings([])),
        (#"["\u00e9\n\ud83d\ude00"]"#, .strings(["é\n😀"])), ("[1]", .otherElements), ("[a]", .noArray),
        (#"["a"] x"#, .noArray), (#"["a",]"#, .noArray), (#"["a""#, .noArray), (#"["\x"]"#, .noArray), ("", .noArray),
    ])
    func `exec forms are JSON arrays of strings`(text: String, expected: ExecForm) {
        #expect(ExecForm.parse(text) == expected)
    }

    @Test func `ignore files are parsed into normalized patterns`() throws {
        let text = "# note\n\n/a/ \n!b/../c\n  **/x  \n./d//e\n"
        #expect(try IgnoreFile.patterns(Array(text.utf8), named: "f") == ["a", "!c", "**/x", "d/e"])
    }

    @Test(arguments: [
        ("https://host/a.git#v1:dir", "git://host/a.git#v1:dir"), ("git@host:a/b.git", "git://host/a/b.git"),
        ("github.com/a/b", "git://github.com/a/b"), ("git://host/x", "git://host/x"), ("https://host/a.tar", nil),
        ("dir/file", nil),
        ("ssh://git@host/x#main", "git://host/x#main"), ("https://host/a.git?ref=v2&subdir=d", "git://host/a.git#v2:d"),
        ("https://host/a.git?branch=b", "git://host/a.git#refs/heads/b"),
        ("https://host/a.git?tag=t&mtime=commit", "git://host/a.git#refs/tags/t"),
    ])
    func `Git URLs are distinguished from other URLs`(text: String, identifier: String?) throws {
        #expect(try GitReference(text)?.identifier == identifier)
    }

    @Test(arguments: ["x=1", "mtime=x", "branch=", "tag=a&branch=b", "ref=a&ref=b", "ref=a#b", "keep-git-dir=maybe"])
    func `a Git URL with an invalid query is not treated as an HTTP download`(query: String) {
        #expect(throws: DockerfileError.self) { try GitReference("https://host/a.git?" + query) }
    }

    @Test func `a file over the size limit is rejected`() {
        let text: String = String(repeating: "x", count: DockerfileLimits.dockerfileBytesMax + 1)
        #expect(throws: DockerfileError.self) { try LineReader(text) }
    }

    @Test(arguments: UInt64(0)..<64)
    func `random bytes never crash the parser`(seed: UInt64) {
        var state = seed &* 0x9E37_79B9_7F4A_7C15 &+ 1
        let pieces = [
            "FROM a\n", "RUN ", "<<A", "\n", "A\n", "\\\n", "$", "{", "x:-", "}", "\"", "'", "--mount=", "[", "]", ",",
            "#",
            "COPY ", " /", "\t", "é", "\r\n", "--from=", "ENV a=", "ONBUILD ", "HEALTHCHECK ", "\u{0}",
        ]
        var text = "FROM a\n"
        for _ in 0..<60 {
            state = state &* 6_364_136_223_846_793_005 &+ 1_442_695_040_888_963_407
            text += pieces[Int(state >> 33) % pieces.count]
        }
        _ = try? ParsedDockerfile(text)
    }
}
