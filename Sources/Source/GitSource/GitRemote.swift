internal import Foundation

/// A validated repository URL.
///
/// Only HTTP, SSH and the git protocol are accepted; other transports could run programs or read the node's files.
package struct GitRemote: Sendable, Hashable {
    private static let schemes: Set<String> = ["http", "https", "ssh", "git"]

    /// The URL for git, including any user and password.
    package let url: String
    /// `http`, `https`, `ssh` or `git`.
    package let scheme: String
    /// The host with its port.
    package let host: String
    /// The URL without credentials, for messages, cache keys and `.git/config`.
    package let shownURL: String

    /// Parses `SCHEME://…` or `user@host:path`; any other text gets the scheme `https://`.
    package init(_ text: String) throws(GitError) {
        let isPlain = text.unicodeScalars.allSatisfy { $0.value > 0x20 && $0.value != 0x7f }
        guard isPlain, text.utf8.count <= 4096 else {
            throw .address(String(text.prefix(80)), "it contains spaces or control characters, or is too long")
        }
        if !text.contains("://"), let (user, host, path) = Self.shortForm(text) {
            guard !user.hasPrefix("-"), !host.hasPrefix("-"), !path.hasPrefix("-") else {
                throw .address(text, "no part of it may begin with -")
            }
            (url, scheme, self.host, shownURL) = (text, "ssh", String(host), text)
            return
        }
        let full = text.contains("://") ? text : "https://" + text
        let mark = full.firstRange(of: "://") ?? full.startIndex..<full.startIndex
        let scheme = full[..<mark.lowerBound].lowercased()
        guard Self.schemes.contains(scheme) else { throw .address(Self.shown(text), "use http, https, ssh or git") }
        let rest = full[mark.upperBound...]
        let authority = rest.prefix { $0 != "/" && $0 != "?" && $0 != "#" }
        let path = rest.dropFirst(authority.count)
        let at = authority.lastIndex(of: "@")
        let host = at.map { authority[authority.index(after: $0)...] } ?? authority
        let userInfo = at.map { authority[..<$0] }
        guard !host.isEmpty, !host.hasPrefix("-"), userInfo?.hasPrefix("-") != true else {
            throw .address(Self.shown(full), "it has no valid host")
        }
        url = scheme + "://" + rest
        self.scheme = scheme
        self.host = String(host)
        // An HTTP user is a credential or token; an SSH user is part of the location.
        let shown = scheme == "ssh" ? userInfo?.prefix { $0 != ":" } : nil
        shownURL = scheme + "://" + (shown.map { $0 + "@" } ?? "") + host + path
    }

    /// Parses the scp-like form `user@host:path`.
    private static func shortForm(_ text: String) -> (user: Substring, host: Substring, path: Substring)? {
        guard let at = text.firstIndex(of: "@") else { return nil }
        let rest = text[text.index(after: at)...]
        guard let colon = rest.firstIndex(of: ":"), !text[..<colon].contains("/") else { return nil }
        return (text[..<at], rest[..<colon], rest[rest.index(after: colon)...])
    }

    /// Removes the URL's credentials from git's output.
    func masked(_ text: String) -> String {
        guard isHTTP, let userInfo = Self.userInfo(in: url) else { return text }
        let user = userInfo.prefix { $0 != ":" }
        return text.replacingOccurrences(of: userInfo + "@", with: "").replacingOccurrences(of: user + "@", with: "")
    }

    /// Returns the user information before the host's `@`.
    private static func userInfo(in url: String) -> Substring? {
        let rest = url.firstRange(of: "://").map { url[$0.upperBound...] } ?? url[...]
        let authority = rest.prefix { $0 != "/" && $0 != "?" && $0 != "#" }
        return authority.lastIndex(of: "@").map { authority[..<$0] }
    }

    /// Removes the credentials from a URL, for messages.
    private static func shown(_ text: String) -> String {
        userInfo(in: text).map { text.replacingOccurrences(of: $0 + "@", with: "") } ?? text
    }

    /// The user and password in an HTTP URL, if any.
    var userInfo: String? { isHTTP ? Self.userInfo(in: url).map(String.init) : nil }

    /// `SCHEME://HOST/`.
    var server: String { scheme + "://" + host + "/" }

    var isHTTP: Bool { scheme.hasPrefix("http") }

    /// The URL prefix to which the token is sent.
    ///
    /// All of GitHub shares one scope, because submodules are often there too.
    var tokenScope: String {
        ["https://github.com/", "https://www.github.com/"].first { shownURL.hasPrefix($0) } ?? shownURL
    }
}
