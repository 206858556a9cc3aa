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
        let (userInfo, host, path) = Self.split(full[mark.upperBound...])
        guard !host.isEmpty, !host.hasPrefix("-"), userInfo?.hasPrefix("-") != true else {
            throw .address(Self.shown(full), "it has no valid host")
        }
        // An HTTP user is a credential or token; an SSH user is part of the location.
        let user = scheme == "ssh" ? userInfo.map { String($0.unicodeScalars.prefix { $0 != ":" }) } : nil
        // Git decodes such a URL before it looks for the host.
        guard user.map({ ($0.removingPercentEncoding ?? "/").utf8.contains(where: "/[]".utf8.contains) }) != true else {
            throw .address(Self.shown(full), "its user name must not contain / or brackets")
        }
        self.scheme = scheme
        self.host = host
        shownURL = scheme + "://" + (user.map { $0 + "@" } ?? "") + host + path
        // Reading `url` proves access to `shownURL`, so they differ only where git has a use for credentials.
        url = scheme.hasPrefix("http") ? scheme + "://" + full[mark.upperBound...] : shownURL
    }

    /// Splits what follows `://` at the same places as git and libcurl.
    ///
    /// As a `Character`, a delimiter would merge with a combining mark beside it.
    static func split(_ text: Substring) -> (userInfo: String?, host: String, path: String) {
        let scalars = text.unicodeScalars
        let authority = scalars.prefix { $0 != "/" && $0 != "?" && $0 != "#" }
        let path = String(scalars[authority.endIndex...])
        guard let at = authority.lastIndex(of: "@") else { return (nil, String(authority), path) }
        return (String(authority[..<at]), String(authority[authority.index(after: at)...]), path)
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
    private static func userInfo(in url: String) -> String? {
        split(url.firstRange(of: "://").map { url[$0.upperBound...] } ?? url[...]).userInfo
    }

    /// Removes the credentials from a URL, for messages.
    private static func shown(_ text: String) -> String {
        userInfo(in: text).map { text.replacingOccurrences(of: $0 + "@", with: "") } ?? text
    }

    /// The user and password in an HTTP URL, if any.
    var userInfo: String? { isHTTP ? Self.userInfo(in: url) : nil }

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
