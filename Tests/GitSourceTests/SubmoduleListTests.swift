import Testing

@testable import GitSource

/// Where the submodules of a commit are, as git itself would look for them.
@Suite struct SubmoduleListTests {
    @Test func `a commit has the submodules that its file and its tree name`() throws {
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

    @Test func `a list counts only if every work tree has the same`() {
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
    func `an address may be relative to the repository's`(base: String, text: String, expected: String) throws {
        #expect(try GitRemote(base).submodule(at: text).url == expected)
    }

    @Test(arguments: ["/etc", "s", "file:///etc", "ext::sh -c x", "../../../s", "host:path"])
    func `a submodule is neither on this node nor at a host that the address hides`(text: String) throws {
        let remote = try GitRemote("https://h/org/r")
        #expect(throws: GitError.self) { try remote.submodule(at: text) }
    }
}
