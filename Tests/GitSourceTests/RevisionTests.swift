import Testing

@testable import GitSource

/// Parsing of `git ls-remote` output and of raw git objects.
@Suite struct RevisionTests {
    private static let hashes = ["1", "2", "3", "4"].map { String(repeating: $0, count: 40) }
    private static let listing = """
        ref: refs/heads/main\tHEAD
        \(hashes[0])\tHEAD
        \(hashes[0])\trefs/heads/main
        \(hashes[1])\trefs/heads/both
        \(hashes[2])\trefs/tags/both
        \(hashes[2])\trefs/tags/v1
        \(hashes[3])\trefs/tags/v1^{}
        \(hashes[3])\trefs/remotes/origin/HEAD
        """

    private static func revision(_ ref: String, _ attributes: [String: String] = [:]) throws -> GitRevision {
        try GitRevision(
            listing: listing, request: GitRequest(identifier: "git://h/a#" + ref, attributes: attributes))
    }

    @Test func `a branch takes precedence over a tag, and an empty ref selects the default branch`() throws {
        #expect(try Self.revision("") == GitRevision(ref: "refs/heads/main", object: Self.hashes[0]))
        #expect(try Self.revision("both") == GitRevision(ref: "refs/heads/both", object: Self.hashes[1]))
        #expect(try Self.revision("refs/tags/both") == GitRevision(ref: "refs/tags/both", object: Self.hashes[2]))
        #expect(
            try Self.revision("v1") == GitRevision(ref: "refs/tags/v1", object: Self.hashes[2], commit: Self.hashes[3]))
        let error = #expect(throws: GitError.self) { try Self.revision("refs/heads/v1") }
        #expect(error?.description.hasPrefix("repository does not contain ref refs/heads/v1") == true)
    }

    @Test func `a checksum must be a prefix of the commit or tag id`() throws {
        let tag = try Self.revision("v1")
        try tag.check("")
        try tag.check("3333")
        try tag.check("4444")
        let error = #expect(throws: GitError.self) { try tag.check("5") }
        #expect(error?.description.hasPrefix("expected checksum to match 5, got 3") == true)
    }

    @Test func `a checkout's identity depends on the commit, the remote and the options`() throws {
        func identity(_ identifier: String, _ attributes: [String: String] = [:]) throws -> [String] {
            try Self.revision("v1").identity(of: GitRequest(identifier: identifier, attributes: attributes))
        }
        let plain = try identity("git://h/a#v1")
        #expect(try identity("git://h/a#refs/tags/v1", ["git.checksum": "33"]) == plain)
        #expect(try identity("git://h/a", ["git.fullurl": "https://user:secret@h/a"]) == plain)
        let others = [
            try identity("git://other/a#v1"), try identity("git://h/a#v1:sub"),
            try identity("git://h/a#v1", ["git.keepgitdir": "true"]),
            try identity("git://h/a#v1", ["git.skipsubmodules": "true"]),
            try identity("git://h/a#v1", ["git.mtime": "commit"]),
            try identity("git://h/a#v1", ["git.checkoutbundle": "true"]),
        ]
        #expect(Set(others + [plain]).count == others.count + 1)
    }

    @Test func `a commit yields its time, its signature and the signed content`() {
        let head = "tree \(Self.hashes[0])\nauthor A <a@h> 1 +0000\ncommitter B > C <b@h> 1700000101 +0100\n"
        let message = "\nsubject\n\ngpgsig is no header here\n"
        let signed = GitObject(Array((head + "gpgsig -----BEGIN\n \n abc\n -----END\n" + message).utf8))
        #expect(signed.committed == 1_700_000_101)
        #expect(signed.signed?.signature == "-----BEGIN\n\nabc\n-----END\n")
        #expect(signed.signed.map { String(decoding: $0.content, as: UTF8.self) } == head + message)
        #expect(GitObject(Array((head + message).utf8)).signed == nil)
        let tag = "object \(Self.hashes[0])\ntype commit\ntag v1\ntagger A <a@h> 1 +0000\n\nsubject\n"
        let signature = "-----BEGIN PGP SIGNATURE-----\nabc\n-----END PGP SIGNATURE-----\n"
        let object = GitObject(Array((tag + signature).utf8))
        #expect(object.committed == nil)
        #expect(object.signed?.signature == signature)
        #expect(object.signed.map { String(decoding: $0.content, as: UTF8.self) } == tag)
    }

    @Test func `git's output is parsed into lines and progress, however it is split`() {
        let text = "remote: hello\nReceiving objects:  50% (1/2)\rReceiving objects: 100% (2/2), done.\nfatal: gone\n"
        let parts: [GitOutputParser.Part] = [
            .line("remote: hello"), .progress("Receiving objects", current: 1, total: 2),
            .progress("Receiving objects", current: 2, total: 2), .line("fatal: gone"),
        ]
        for size in [1, 7, 1000] {
            var parser = GitOutputParser()
            var received: [GitOutputParser.Part] = []
            let bytes = Array(text.utf8)
            for start in stride(from: 0, to: bytes.count, by: size) {
                received += parser.parse(bytes[start..<min(bytes.count, start + size)])
            }
            #expect(received == parts)
        }
        #expect(GitOutputParser.errorOutput(Array("Counting:  1% (1/9)\rfatal: gone".utf8)) == "fatal: gone")
    }

    @Test func `an invalid proxy is reported without its URL`() {
        for problem in ["fatal: Invalid proxy URL", "fatal: unable to access: Unsupported proxy"] {
            let output = GitOutputParser.errorOutput(Array("\(problem) 'http://ann:marker@proxy/a'".utf8))
            #expect(output == problem + "; check the proxy variables of the node")
        }
    }
}
