internal import GoFormats

/// A pattern for one field of a certificate, such as `OU=platform` or `DNS=*.ci.example.com`.
///
/// It must match a whole value, case-sensitively. `*` stands for any text.
package struct CertificatePattern: Sendable, Hashable, CustomStringConvertible {
    package let description: String
    private let field: ClientCertificate.Field
    private let expression: GoRegexp

    package init?(_ text: String) {
        let parts = text.split(separator: "=", maxSplits: 1)
        guard parts.count == 2, let field = ClientCertificate.Field(rawValue: String(parts[0])) else { return nil }
        let literals = parts[1].split(separator: "*", omittingEmptySubsequences: false).map { GoRegexp.quote($0) }
        guard let expression = try? GoRegexp(#"\A"# + literals.joined(separator: ".*") + #"\z"#) else { return nil }
        description = text
        self.field = field
        self.expression = expression
    }

    func matches(_ certificate: ClientCertificate) -> Bool {
        certificate.fields[field, default: []].contains { expression.matches($0) }
    }
}
