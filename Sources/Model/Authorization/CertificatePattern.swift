internal import GoFormats

/// A pattern for one field of a certificate, such as `OU=platform` or `DNS=*.ci.example.com`.
///
/// It must match a whole value, case-sensitively. `*` stands for any text.
package struct CertificatePattern: Sendable, Hashable, CustomStringConvertible {
    /// Also the attributes that openssl prints, and that no pattern can name.
    private static let fieldNames: Set<String> = Set(ClientCertificate.Field.allCases.map(\.rawValue))
        .union(["C", "ST", "L", "DC", "UID", "EMAILADDRESS", "SERIALNUMBER"])

    package let description: String
    private let field: ClientCertificate.Field
    private let expression: GoRegexp

    package init?(_ text: String) {
        let parts = text.split(separator: "=", maxSplits: 1)
        guard parts.count == 2, let field = ClientCertificate.Field(rawValue: String(parts[0])) else { return nil }
        guard Self.canMatch(parts[1], of: field) else { return nil }
        let literals = parts[1].split(separator: "*", omittingEmptySubsequences: false).map { GoRegexp.quote($0) }
        guard let expression = try? GoRegexp(#"\A"# + literals.joined(separator: ".*") + #"\z"#) else { return nil }
        description = text
        self.field = field
        self.expression = expression
    }

    /// Whether a field can have such a value; two patterns in one, or a whole subject, would match nobody.
    private static func canMatch(_ value: Substring, of field: ClientCertificate.Field) -> Bool {
        let ends: [Character] = [value.first, value.last].compactMap(\.self)
        guard !ends.contains(where: { $0.isWhitespace || "\",;".contains($0) }), ends != ["'", "'"] else {
            return false
        }
        guard !value.unicodeScalars.contains(where: { $0.properties.generalCategory == .control }) else { return false }
        let hasWildcard: Bool = value.contains("*")
        let isOneWord: Bool = !value.contains { $0.isWhitespace || $0 == "," }
        switch field {
        case .dns: return value.isAlphanumeric(or: "-_.*")
        case .email: return isOneWord && !namesField(value) && (hasWildcard || value.contains("@"))
        case .uri: return isOneWord && (hasWildcard || value.contains(":"))
        case .commonName, .organization, .organizationalUnit: return !namesField(value)
        }
    }

    /// Whether the word before some `=` is the name of a field, as in `viewer, OU=shop` or `shop,bank:OU=bank`.
    private static func namesField(_ value: Substring) -> Bool {
        value.split(separator: "=", omittingEmptySubsequences: false).dropLast().contains { text in
            let word: String = String(text.reversed().drop(while: \.isWhitespace).prefix(while: \.isLetter).reversed())
            return fieldNames.contains(word.uppercased())
        }
    }

    func matches(_ certificate: ClientCertificate) -> Bool {
        certificate.fields[field, default: []].contains { expression.matches($0) }
    }
}
