package import ClusterModel

/// The `[login]` table: how a node with the CA's key exchanges OIDC tokens for certificates.
package struct LoginSettings: Sendable, Hashable {
    package static let defaultAudience = "peerbuild"

    package var authorityKey: String?
    package var audience = defaultAudience
    package var lifetime = Duration.seconds(3_600)
    /// The parent of the guests' scopes; nil admits no guests.
    package var guestScope: CacheScope?
    /// The first rule that matches applies.
    package var rules: [LoginRule] = []

    package init() {}
}

/// A `[[login.rule]]` table, which maps the claims of an issuer's tokens to a role and a scope.
package struct LoginRule: Sendable, Hashable {
    /// An issuer's URL, and how to fetch its keys.
    package struct Issuer: Sendable, Hashable {
        package var url = ""
        package var keysURL: String?
        package var authority: String?
        package var tokenFile: String?
    }

    package var provider: TokenProvider?
    package var issuer = Issuer()
    /// The values that claims must have; a trailing `*` matches any text.
    package var claims: [String: String] = [:]
    package var role = Role.build
    /// A scope in which a name can be `{CLAIM}`; `/` is the root.
    package var scope = ""
    /// Whether all its jobs get an untrusted child scope, as pull requests always do.
    package var isUntrusted = false

    package init() {}

    /// Why the rule cannot be used, worded to follow its name; nil if it can.
    package var problem: String? {
        guard let provider, !issuer.url.isEmpty, !scope.isEmpty else { return "needs provider, issuer and scope" }
        guard role != .noAccess else { return "needs the role read, build or admin" }
        guard claims.values.allSatisfy({ !$0.isEmpty && !$0.dropLast().contains("*") }) else {
            return "has a claim that is empty, or has a * that is not at its end"
        }
        guard names(substituting: { _ in "x" }).flatMap({ CacheScope($0.joined(separator: "/")) }) != nil else {
            return "has the scope \"\(scope)\", which must be \(CacheScope.syntax); a whole name can be {CLAIM}"
        }
        guard claims.contains(where: { provider.limitsOwner(claim: $0.key, pattern: $0.value) }) else {
            return "would admit strangers, because every user of \(issuer.url) can get a token; "
                + "add \(provider.ownerClaimExample) to its claims"
        }
        return nil
    }

    /// Returns the identity for the claims of a verified token of this rule's issuer; nil if the rule does not match.
    package func identity(for token: [String: String]) throws(LoginError) -> ClientIdentity? {
        guard problem == nil, let job = provider?.job(token),
            claims.allSatisfy({ claim in job.claims[claim.key].map { matchesWildcard(claim.value, $0) } ?? false }),
            let names = names(substituting: { job.claims[$0].flatMap { $0.isEmpty ? nil : Self.scopeName($0) } })
        else { return nil }
        let child = job.childScope ?? (isUntrusted ? "run-untrusted" : nil)
        let path = (names + [child].compactMap(\.self)).joined(separator: "/")
        guard let scope = CacheScope(path) else {
            throw .denied("the scope \(path.prefix(300)) must be \(CacheScope.syntax); use a shorter branch name")
        }
        return ClientIdentity(name: job.name, role: child == nil ? role : min(role, .build), scope: scope)
    }

    /// Returns the names of the scope; nil if a claim has no value.
    private func names(substituting value: (String) -> String?) -> [String]? {
        let names = scope == "/" ? [] : scope.split(separator: "/", omittingEmptySubsequences: false)
        let values = names.compactMap {
            $0.hasPrefix("{") && $0.hasSuffix("}") ? value(String($0.dropFirst().dropLast())) : String($0)
        }
        return values.count == names.count ? values : nil
    }

    /// Encodes a claim's value as one name of a scope, with `_XX` for each byte that is not allowed.
    ///
    /// Different values give different names, and none gives the name of a pull request, a run or a guest.
    static func scopeName(_ value: String) -> String {
        let isReserved = ["pr-", "run-", "guest", "."].contains { value.utf8.starts(with: $0.utf8) }
        return value.utf8.enumerated().map { index, byte in
            let character = Character(Unicode.Scalar(byte))
            let isPlain = byte < 0x80 && (character.isLetter || character.isNumber || "-.".contains(character))
            return isPlain && !(isReserved && index == 0)
                ? String(character) : (byte < 16 ? "_0" : "_") + String(byte, radix: 16)
        }.joined()
    }
}

/// Compares bytes; a trailing `*` in the pattern matches any text.
func matchesWildcard(_ pattern: String, _ text: String) -> Bool {
    pattern.utf8.last == UInt8(ascii: "*")
        ? text.utf8.starts(with: pattern.utf8.dropLast()) : text.utf8.elementsEqual(pattern.utf8)
}

/// Why a login failed.
package enum LoginError: Error, Sendable, Hashable, CustomStringConvertible {
    case malformed(String)
    case denied(String)
    /// The same request may succeed later.
    case unavailable(String)

    package var description: String {
        switch self {
        case .malformed(let text), .denied(let text), .unavailable(let text): text
        }
    }
}

/// Returns a certificate in PEM form for a client's public key, which is a SubjectPublicKeyInfo in DER.
package typealias CertificateSigner =
    @Sendable (ClientIdentity, _ publicKey: [UInt8], _ seconds: Int) throws(LoginError) -> String
