package import ClusterModel

/// The name, roles and scopes of a person who has signed in.
///
/// Unlike a job, a person gets what all matching rules give, because people belong to several groups.
package struct Person: Sendable, Hashable, Codable {
    /// What one rule gives.
    package struct Grant: Sendable, Hashable, Codable {
        package let role: String
        /// `/` is the root.
        package let scope: String
    }

    /// The scopes of a dashboard token must fit into a header of 8 KiB, which proxies accept.
    private static let scopeBytesMax = 4_096

    /// The name that the first matching rule gives, so that one revocation covers all scopes.
    package let name: String
    /// In the order of the rules; never empty.
    package let grants: [Grant]

    /// Applies the rules of `login.issuer` to verified claims; `isRevoked` gets names.
    package init(
        _ claims: TokenClaims, settings: LoginSettings, policies: ScopePolicies, isRevoked: (String) -> Bool
    ) throws(LoginError) {
        var identities: [ClientIdentity] = []
        for rule in settings.signInRules {
            // Any other rule only adds to what the person gets.
            if rule.confines(in: policies) { try rule.requireClaims(in: claims) }
            guard let identity = try rule.identity(for: claims.values, arrays: claims.arrays, policies: policies)
            else { continue }
            if identity.role >= .read { identities.append(identity) }
            // A rule that confines somebody, such as a contractor, must not be undone by a wider one below it.
            if policies.isUntrusted(identity.scope) { break }
        }
        // Whoever is revoked and then leaves a group would otherwise return under the name of another rule.
        let names = identities.map(\.name) + settings.signInRules.compactMap { $0.ownerName(for: claims.values) }
        if let revoked = names.first(where: isRevoked) {
            throw .denied(ClientIdentity(name: revoked, role: .read, scope: .root).revocation)
        }
        guard let first = identities.first else {
            throw .denied(
                "no login.rule gives \(ClientIdentity.escaped(claims.values["sub"] ?? "")) the role read or higher: "
                    + "\(LoginRule.mismatch(of: claims, with: settings.rules)); ask an administrator for one")
        }
        name = first.name
        grants = identities.map { Grant(role: $0.role.rawValue, scope: $0.scope.description) }
        guard visibleScopes.reduce(0, { $0 + $1.path.utf8.count + 1 }) <= Self.scopeBytesMax else {
            throw .denied("the scopes of \(name) have more than \(Self.scopeBytesMax) bytes; use a common parent scope")
        }
    }

    /// Whether it has the same name as an earlier sign-in, and no role or scope which that lacked.
    package func isWithin(_ earlier: Person) -> Bool {
        name == earlier.name && Set(grants).isSubset(of: earlier.grants)
    }

    private var identities: [ClientIdentity] {
        grants.compactMap { grant in
            guard let role = Role(rawValue: grant.role), let scope = CacheScope(grant.scope == "/" ? "" : grant.scope)
            else { return nil }
            return ClientIdentity(name: name, role: role, scope: scope)
        }
    }

    /// The scopes whose builds the person sees, without those that another one contains.
    package var visibleScopes: [CacheScope] {
        let all = Set(identities.map(\.visibleScope))
        return all.filter { scope in !all.contains { $0 != scope && $0.contains(scope) } }.sorted()
    }

    /// Returns the identity for a certificate: the highest role in `scope`, by default the first scope to build in.
    package func identity(in scope: String?) throws(LoginError) -> ClientIdentity {
        let all = identities
        let chosen = scope ?? (all.first { $0.role >= .build } ?? all.first)?.scope.description
        guard let identity = all.filter({ $0.scope.description == chosen }).max(by: { $0.role < $1.role }) else {
            throw .denied(
                "no login.rule gives \(name) the scope \(ClientIdentity.escaped(chosen ?? "")); choose one of "
                    + grants.map(\.scope).joined(separator: ", "))
        }
        return identity
    }
}
