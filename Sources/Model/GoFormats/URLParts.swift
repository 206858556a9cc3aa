/// A URL, split at the same places as by Git and libcurl, and otherwise as it was written.
///
/// Cache keys and provenance have the text of a URL, so nothing is normalized or checked. Delimiters are Unicode scalars: as
/// a `Character`, one would merge with a combining mark beside it.
package struct URLParts: Sendable {
    /// Nil without `://`.
    package let scheme: String?
    /// The user and password.
    package let userInfo: String?
    /// With its port.
    package let host: String
    /// The rest, with query and fragment.
    package let path: String

    package init(_ url: String) {
        let mark: Range<String.Index>? = url.utf8.firstRange(of: "://".utf8)
        let rest = url.unicodeScalars[(mark?.upperBound ?? url.startIndex)...]
        let authority = rest.prefix { $0 != "/" && $0 != "?" && $0 != "#" }
        let at: String.Index? = authority.lastIndex(of: "@")
        scheme = mark.map { String(url.unicodeScalars[..<$0.lowerBound]) }
        userInfo = at.map { String(authority[..<$0]) }
        host = String(at.map { authority[$0...].dropFirst() } ?? authority)
        path = String(rest[authority.endIndex...])
    }

    /// Parses Git's short form for SSH, `user@host:path`; `path` is the text after the colon.
    package init?(scpLike text: String) {
        let scalars: String.UnicodeScalarView = text.unicodeScalars
        guard let at = scalars.firstIndex(of: "@"), let colon = scalars[at...].firstIndex(of: ":"),
            !scalars[..<colon].contains("/"), text.utf8.firstRange(of: "://".utf8) == nil
        else { return nil }
        scheme = nil
        userInfo = String(scalars[..<at])
        host = String(scalars[at..<colon].dropFirst())
        path = String(scalars[colon...].dropFirst())
    }

    /// Returns the identifier of a repository in LLB, which has neither the transport nor the user of its URL.
    package static func gitIdentifier(of url: String) -> String {
        if let short = URLParts(scpLike: url) { return "git://\(short.host)/\(short.path)" }
        let parts: URLParts = URLParts(url)
        return "git://" + parts.host + parts.path
    }

    /// Returns the URL with another user and password, or with none.
    package func text(withUserInfo userInfo: String?) -> String {
        (scheme.map { $0 + "://" } ?? "") + (userInfo.map { $0 + "@" } ?? "") + host + path
    }
}
