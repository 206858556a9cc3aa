internal import Foundation
internal import GoFormats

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

    /// Compares bytes, as servers do; Swift's strings are also equal if they are only canonically equivalent.
    package static func == (left: Self, right: Self) -> Bool { left.url.utf8.elementsEqual(right.url.utf8) }

    package func hash(into hasher: inout Hasher) { hasher.combine(Array(url.utf8)) }

    /// Parses `SCHEME://…` or `user@host:path`; any other text gets the scheme `https://`.
    package init(_ text: String) throws(GitError) {
        let isPlain = text.unicodeScalars.allSatisfy { $0.value > 0x20 && $0.value != 0x7f }
        guard isPlain, text.utf8.count <= 4096 else {
            throw .address(String(text.prefix(80)), "it contains spaces or control characters, or is too long")
        }
        if let short = URLParts(scpLike: text), let user = short.userInfo {
            guard ![user, short.host, short.path].contains(where: Self.isOption) else {
                throw .address(text, "no part of it may begin with -")
            }
            // With a colon or brackets, git would find another transport or host.
            guard (user + short.host).allSatisfy({ $0.isASCII && ($0.isLetter || $0.isNumber || "-_.".contains($0)) })
            else {
                throw .address(URLCredentials.removed(from: text), "use user@host:path, or a URL with a scheme")
            }
            url = text
            scheme = "ssh"
            host = short.host
            shownURL = text
            return
        }
        let parts: URLParts = URLParts(text)
        let scheme = parts.scheme?.lowercased() ?? "https"
        guard Self.schemes.contains(scheme) else {
            throw .address(URLCredentials.removed(from: text), "use http, https, ssh or git")
        }
        let (userInfo, host, path) = (parts.userInfo, parts.host, parts.path)
        guard !host.isEmpty, !Self.isOption(host), !Self.isOption(userInfo ?? "") else {
            throw .address(URLCredentials.removed(from: text), "it has no valid host")
        }
        // An HTTP user is a credential or token; an SSH user is part of the location.
        let user = scheme == "ssh" ? userInfo.map { String($0.unicodeScalars.prefix { $0 != ":" }) } : nil
        // Git decodes such a URL before it looks for the host.
        guard user.map({ ($0.removingPercentEncoding ?? "/").utf8.contains(where: "/[]".utf8.contains) }) != true else {
            throw .address(URLCredentials.removed(from: text), "its user name must not contain / or brackets")
        }
        self.scheme = scheme
        self.host = host
        shownURL = scheme + "://" + (user.map { $0 + "@" } ?? "") + host + path
        // Reading `url` proves access to `shownURL`, so they differ only where git has a use for credentials.
        // Git and libcurl end those at the first `@`.
        let credentials = userInfo.map { $0.unicodeScalars.map { $0 == "@" ? "%40" : String($0) }.joined() + "@" }
        url = scheme.hasPrefix("http") ? "\(scheme)://\(credentials ?? "")\(host)\(path)" : shownURL
    }

    /// Whether a program could take the text for an option.
    static func isOption(_ text: String) -> Bool { text.unicodeScalars.first == "-" }

    /// Removes the URL's credentials from git's output.
    func masked(_ text: String) -> String {
        guard let userInfo else { return text }
        let user = userInfo.prefix { $0 != ":" }
        return text.replacingOccurrences(of: userInfo + "@", with: "").replacingOccurrences(of: user + "@", with: "")
    }

    /// The user and password in an HTTP URL, if any.
    var userInfo: String? { isHTTP ? URLParts(url).userInfo : nil }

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
