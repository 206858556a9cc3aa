/// Removes credentials from URLs.
package enum Redaction {
    private static let mask = "xxxxx"
    /// In these schemes, `@` precedes a digest instead of following credentials.
    private static let imageSchemes: Set<Substring> = ["docker-image", "oci-layout"]

    /// Rewrites `https://user:secret@host/x` as `https://xxxxx:xxxxx@host/x`.
    ///
    /// Other text is unchanged.
    package static func address(_ text: String) -> String {
        guard let scheme = text.firstRange(of: "://"), !imageSchemes.contains(text[..<scheme.lowerBound]) else {
            return text
        }
        let rest = text[scheme.upperBound...]
        let authority = rest.prefix { !"/?#".contains($0) }
        guard let at = authority.lastIndex(of: "@") else { return text }
        let parts = authority[..<at].split(separator: ":", maxSplits: 1, omittingEmptySubsequences: false)
        let masked = parts.map { $0.isEmpty ? "" : mask }.joined(separator: ":")
        return "\(text[..<scheme.upperBound])\(masked)\(rest[at...])"
    }

    /// Like `address`, for that of a proxy, which may lack its scheme.
    static func proxy(_ text: String) -> String {
        text.firstRange(of: "://") == nil ? String(address("://" + text).dropFirst("://".count)) : address(text)
    }

    /// Whether an option of a frontend is the address of a proxy.
    static func isProxy(_ option: String) -> Bool {
        option.hasPrefix("build-arg:") && option.lowercased().hasSuffix("_proxy")
    }
}
