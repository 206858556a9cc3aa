/// Hides the credentials in URLs; tokens appear as user names and as passwords, so both are hidden.
package enum URLCredentials {
    package static let mask: String = "xxxxx"

    package static func removed(from url: String) -> String { URLParts(url).text(withUserInfo: nil) }

    /// Rewrites `https://user:secret@host/x` as `https://xxxxx:xxxxx@host/x`, as BuildKit's provenance does.
    ///
    /// Text without a scheme is unchanged, unless it is the address of a proxy.
    package static func masked(url: String, isProxy: Bool = false) -> String {
        let parts: URLParts = URLParts(url)
        guard let userInfo = credentials(of: parts), parts.scheme != nil || isProxy else { return url }
        let fields = userInfo.unicodeScalars.split(separator: ":", maxSplits: 1, omittingEmptySubsequences: false)
        return parts.text(withUserInfo: fields.map { $0.isEmpty ? "" : mask }.joined(separator: ":"))
    }

    /// Masks all URLs in a text that is shown or stored, such as a step's name or an error.
    ///
    /// `ssh://git@host` is kept: without a password, the name is no secret.
    package static func masked(in text: String) -> String {
        guard text.utf8.contains(UInt8(ascii: "@")) else { return text }
        var result: String = ""
        var rest: Substring.UnicodeScalarView = text[...].unicodeScalars
        while let mark = Substring(rest).utf8.firstRange(of: "://".utf8) {
            let end: String.Index = rest[mark.upperBound...].prefix { !"/?# \t\n\"".unicodeScalars.contains($0) }
                .endIndex
            // The last `:` may begin the next URL's `://`.
            let head = rest[..<end].last == ":" ? rest[..<end].dropLast() : rest[..<end]
            let parts: URLParts = URLParts(String(head))
            let isSSH: Bool = parts.scheme?.suffix(3).lowercased() == "ssh"
            let isSecret: Bool = credentials(of: parts).map { !isSSH || $0.utf8.contains(UInt8(ascii: ":")) } ?? false
            result += isSecret ? parts.text(withUserInfo: mask) : String(head)
            rest = rest[head.endIndex...]
        }
        return result + String(rest)
    }

    private static func credentials(of url: URLParts) -> String? {
        // In the reference of an image, `@` precedes a digest.
        url.host.hasPrefix("sha256:") || url.host.hasPrefix("sha512:") ? nil : url.userInfo
    }
}
