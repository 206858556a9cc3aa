import Testing

@testable import GitSource

/// Parsing and validation of the URLs and attributes of git sources.
@Suite struct RequestTests {
    static let commit = String(repeating: "a1", count: 20)

    @Test(arguments: [
        ("https://h/a.git", "https://h/a.git", "https", "h"), ("HTTP://h:8/a", "http://h:8/a", "http", "h:8"),
        ("h/a", "https://h/a", "https", "h"), ("https://user:secret@h/a", "https://h/a", "https", "h"),
        ("ssh://git:secret@h:22/a", "ssh://git@h:22/a", "ssh", "h:22"), ("git@h:a/b.git", "git@h:a/b.git", "ssh", "h"),
    ])
    func `the displayed URL of a remote omits the password`(
        text: String, shown: String, scheme: String, host: String
    ) throws {
        let remote = try GitRemote(text)
        #expect(remote.shownURL == shown && remote.scheme == scheme && remote.host == host)
    }

    @Test(arguments: [
        "file:///etc", "ext::sh -c x", "https://", "https://-oProxyCommand=x/a", "ssh://-oProxyCommand=x/a",
        "-x@h:a", "git@-oProxyCommand=x:a", "git@h:-a", "https://h/a\nb", "https://h/a b", "ftp://h/a",
        "ssh://a%2fb@h/a", "a:b@h:c", "ssh://-\u{301}/a",
    ])
    func `invalid URLs and URLs that could be options are rejected`(text: String) {
        #expect(throws: GitError.self) { try GitRemote(text) }
    }

    @Test func `the host ends at the first slash, whatever follows it`() throws {
        let text = "https://h/\u{301}@a"
        #expect(try GitRemote(text).host == "h")
        #expect(try GitRemote(text).shownURL == text)
    }

    @Test func `delimiters are found beside combining marks, and git sees only the last @`() throws {
        #expect(try GitRemote("http://\u{301}@h/a").shownURL == "http://h/a")
        #expect(try GitRemote("https://a@b:c@h/a").url == "https://a%40b:c@h/a")
        let request: GitRequest = try GitRequest(identifier: "git://h/a#main:../\u{301}a", attributes: [:])
        #expect(request.directory.unicodeScalars.elementsEqual("\u{301}a".unicodeScalars))
    }

    @Test(arguments: ["ssh://git:secret@h/a", "git://user@h/a"])
    func `git gets no part of an SSH or git URL that the displayed one omits`(text: String) throws {
        #expect(try GitRemote(text).url == GitRemote(text).shownURL)
    }

    @Test func `git receives the node's CA settings, and Go-style NO_PROXY as host names`() throws {
        let environment = ["NO_PROXY": "*.corp", "SSL_CERT_FILE": "/ca.pem", "SSL_CERT_DIR": "/a:/b", "OTHER": "x"]
        let inside = GitCLI.networkVariables(for: try GitRemote("https://git.corp/a"), in: environment)
        #expect(inside["no_proxy"] == "git.corp,*.corp" && inside["OTHER"] == nil)
        #expect(inside["GIT_SSL_CAINFO"] == "/ca.pem" && inside["GIT_SSL_CAPATH"] == "/a")
        #expect(GitCLI.networkVariables(for: try GitRemote("https://h/a"), in: environment)["no_proxy"] == nil)
    }

    @Test func `the ref and subdirectory are parsed from the identifier`() throws {
        let request = try GitRequest(
            identifier: "git://h/a.git#v1:x/../sub//./dir",
            attributes: ["git.fullurl": "ssh://git@h/a.git", "git.keepgitdir": "true", "git.mtime": "commit"])
        #expect(request.remote.shownURL == "ssh://git@h/a.git")
        #expect(request.ref == "v1" && request.directory == "sub/dir")
        #expect(request.keepsGitDirectory && request.fileTimes == .commit && request.pinned == nil)
        #expect(try GitRequest(identifier: "git://h/a#" + Self.commit, attributes: [:]).pinned == Self.commit)
        #expect(try GitRequest(identifier: "git://h/a#:../../etc", attributes: [:]).directory == "etc")
    }

    @Test(arguments: [
        ("git://h/a.git#main:../absolute/./path", nil, "git://h/a.git#main:absolute/path"),
        ("git://h//x/../a.git", nil, "git://h/a.git"), ("git://h/a.git#:sub/", nil, "git://h/a.git#:sub"),
        ("git://h/a.git#v1", "http://user:secret@other:8/b%20c.git", "git://other:8/b c.git#v1"),
        ("git://h/a.git", "git@h:a/b.git", "git://h/a/b.git"),
        ("git://H.Example:443/A.git", nil, "git://h.example/A.git"), ("git://h:80/a", nil, "git://h:80/a"),
        ("git://h/a", "ssh://git@H.:022/a", "git://h/a"), ("git://h/a", "http://[::1]:80/a", "git://[::1]/a"),
        ("git://h/a", "http://[::1]/a", "git://[::1]/a"), ("git://h/a", "git://%48:9418/a", "git://h/a"),
    ])
    func `equivalent sources have the same canonical identifier`(identifier: String, url: String?, name: String) throws
    {
        let attributes = url.map { ["git.fullurl": $0] } ?? [:]
        #expect(try GitRequest(identifier: identifier, attributes: attributes).identifier == name)
    }

    @Test(arguments: ["--upload-pack=x", "a..b", "a*", "a b", "@{1}", "a~1", "-\u{301}"])
    func `a ref with a pattern, range or option is rejected`(ref: String) {
        #expect(throws: GitError.self) { try GitRequest(identifier: "git://h/a#" + ref, attributes: [:]) }
    }

    @Test(arguments: [
        (["git.checksum": "foobar"], "invalid checksum foobar for Git URL, expected hex commit hash"),
        (["git.mtime": "now"], "use checkout or commit"),
        (["git.fetchbycommit": "true", "git.checksum": "abc"], "fetch-by-commit requires a full commit hash"),
        (["git.bundle": "https://h/b"], "use docker-image+blob:// or oci-layout+blob://"),
        (
            ["git.bundle": "oci-layout+blob://a@sha256:" + String(repeating: "a", count: 64)],
            "git.bundle requires git.checksum to be set"
        ),
        (["git.checkoutbundle": "true", "git.keepgitdir": "true"], "incompatible with git.keepgitdir"),
        (["git.sig.requiresignedtag": "true"], "git.sig.pubkey"),
    ])
    func `invalid attributes are rejected with their name`(attributes: [String: String], expectedMessage: String) {
        let error = #expect(throws: GitError.self) { try GitRequest(identifier: "git://h/a", attributes: attributes) }
        #expect(error?.description.contains(expectedMessage) == true)
    }
}
