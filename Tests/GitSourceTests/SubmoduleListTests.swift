import Testing

@testable import GitSource

/// Locating the submodules of a commit in the same way as git.
@Suite struct SubmoduleListTests {
    @Test func `a submodule must appear in both .gitmodules and the tree`() throws {
        let commit = String(repeating: "a", count: 40)
        let list = SubmoduleList(
            config: "core.x\0submodule.a.b.path\nlib/a\0submodule.a.b.url\n../a.git\0submodule.gone.path\ngone\0"
                + "submodule.gone.url\n../gone\0submodule.bare.path\nbare\0")
        #expect(list.addresses.map(\.path) == ["gone", "lib/a"])
        let places = try list.places(
            tree: "160000 commit \(commit)\tlib/a\0" + "100644 blob \(commit)\tgone\0",
            remote: GitRemote("https://h/org/r.git"))
        #expect(places == [CommitLocation(remote: try GitRemote("https://h/org/a.git"), object: commit)])
        #expect(throws: GitError.self, "a submodule without an address") {
            try list.places(tree: "160000 commit \(commit)\tother\0", remote: GitRemote("https://h/org/r.git"))
        }
    }

    @Test func `control characters are refused in a submodule's name, path and URL`() {
        let paths = { (text: String) in SubmoduleList.checkedPaths(config: Array(text.utf8)) }
        #expect(paths("submodule.a.path\nlib/ä b\0submodule.a.url\n../a\0submodule.a.note\nx\ty\0") == ["lib/ä b"])
        for entry in ["submodule.a\tb.path\na", "submodule.a.path\na\tb", "submodule.a.url\na\tb"] {
            #expect(paths(entry + "\0") == nil)
        }
    }

    @Test func `a .gitmodules file that attributes could alter is not trusted`() {
        #expect(SubmoduleList.isPlain("[submodule \"a\"]\n\tpath = a\n\turl = git@h:u/a-b_c.git\n"))
        for url in ["../ä", "../a$Id$", "../a&b", "../a\\b", "../~a", "../a#b", "../a+b", "../a%20b"] {
            #expect(!SubmoduleList.isPlain("url = " + url))
        }
    }

    @Test(arguments: [
        ("https://h/org/r.git", "../s", "https://h/org/s"), ("https://h/org/r/", "./s", "https://h/org/r/s"),
        ("https://h/org/r.git", "../../o/s", "https://h/o/s"), ("git@h:org/r", "../s", "git@h:org/s"),
        ("git@h:org/r", "../../s", "git@h:s"), ("https://h/r", "https://other/s", "https://other/s"),
    ])
    func `a submodule URL may be relative to the repository's URL`(base: String, text: String, expected: String) throws
    {
        #expect(try GitRemote(base).submodule(at: text).url == expected)
    }

    @Test(arguments: ["/etc", "s", "file:///etc", "ext::sh -c x", "../../../s", "host:path"])
    func `a submodule URL cannot name a local path or reach another host by a relative path`(text: String) throws {
        let remote = try GitRemote("https://h/org/r")
        #expect(throws: GitError.self) { try remote.submodule(at: text) }
    }

    /// Otherwise the check of one submodule would count for the other.
    @Test func `submodules whose URLs only look alike are different`() throws {
        let urls = ["https://h/K/r.git", "https://h/\u{212A}/r.git", "https://h/K/r.git"]
        #expect(Set(try urls.map { CommitLocation(remote: try GitRemote($0), object: "1") }).count == 2)
    }
}
