internal import GoFormats
internal import Testing

@Suite struct URLTests {
    @Test(arguments: [
        ("ADD https://me:pw@host/a /", "ADD https://xxxxx@host/a /"),
        ("https://me:p,w'd@host/a", "https://xxxxx@host/a"),
        ("https://me:pw@\u{301}host", "https://xxxxx@\u{301}host"),
        ("https://a:b@one,https://c:d@two", "https://xxxxx@one,https://xxxxx@two"),
        ("https://host/?next=https://token@other", "https://host/?next=https://xxxxx@other"),
        ("ssh://me:pw@host/a", "ssh://xxxxx@host/a"),
    ])
    func `credentials are masked in any text`(text: String, masked: String) {
        #expect(URLCredentials.masked(in: text) == masked)
    }

    @Test(arguments: ["ssh://git@host/a", "docker-image://alpine:3@sha256:12, a", "https://host/a@b", "a@b:// ://"])
    func `text without credentials is unchanged`(text: String) {
        #expect(URLCredentials.masked(in: text) == text)
    }

    @Test func `only the URL's own credentials are removed`() {
        #expect(URLCredentials.removed(from: "https://a@b:c@host/?to=https://d@e") == "https://host/?to=https://d@e")
    }

    @Test(arguments: ["https://me:pw@host/a.git", "ssh://git@host/a.git", "git@host:a.git", "git://host/a.git"])
    func `each form of a repository's URL has the same identifier`(url: String) {
        #expect(URLParts.gitIdentifier(of: url) == "git://host/a.git")
    }
}
