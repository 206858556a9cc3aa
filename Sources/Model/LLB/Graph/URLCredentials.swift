internal import OCI

/// Hides the credentials in URLs, such as those of sources, from text that is shown or stored.
package enum URLCredentials {
    package static let mask: String = "xxxxx"

    /// Masks the user information of URLs, because tokens appear as user names and as passwords.
    ///
    /// `ssh://git@host` is kept: without a password, the name is no secret.
    package static func masked(in text: String) -> String {
        guard text.utf8.contains(UInt8(ascii: "@")) else { return text }
        var result = ""
        var rest = text[...]
        while let start = rest.firstRange(of: "://") {
            let isSSH = rest[..<start.lowerBound].suffix(3).lowercased() == "ssh"
            result += rest[..<start.upperBound]
            rest = rest[start.upperBound...]
            let authority = rest.prefix { !"/?# \t\n\"',".contains($0) }
            // In an image reference, `@` is followed by a digest and not by a host.
            guard let at = authority.lastIndex(of: "@"),
                Digest(String(authority[authority.index(after: at)...])) == nil
            else { continue }
            let user = authority[..<at]
            let isPlainName = isSSH && !user.contains(":")
            result += isPlainName ? String(user) : mask
            rest = rest[at...]
        }
        return result + rest
    }
}
