package import ClusterModel

/// Derives identities from certificates, with the rules of the `[roles]` table for those of an external CA.
package struct RoleMapping: Sendable, Hashable {
    package var admin: [CertificatePattern] = []
    package var build: [CertificatePattern] = []
    package var read: [CertificatePattern] = []
    package var metrics: [CertificatePattern] = []
    /// The role of a certificate that no pattern matches; nil if it is not set.
    package var explicitDefaultRole: Role?
    /// The first rule that matches applies; a certificate has the root scope by default only if there is no rule.
    package var scopes: [ScopeRule] = []

    package init() {}

    /// The role of a certificate that no pattern matches.
    ///
    /// Beside patterns that say who may build or who may not, `build` would be the reward for mistyping one.
    package var defaultRole: Role {
        explicitDefaultRole ?? (build.isEmpty && read.isEmpty && metrics.isEmpty ? .build : .noAccess)
    }

    package func identity(of certificate: ClientCertificate) -> ClientIdentity {
        let names = [ClientCertificate.Field.commonName, .uri, .dns, .email].flatMap { certificate.fields[$0] ?? [] }
        var identity = ClientIdentity(name: names.first ?? "unnamed", role: .noAccess, expiry: certificate.expiry)
        let embedded = certificate.embedded?.role
        identity.scope = certificate.embedded?.scope ?? .root
        if embedded == nil, !certificate.parameterURIs.isEmpty {
            identity.unknownParameters = certificate.parameterURIs.joined(separator: " ")
        } else if certificate.isFromClusterCA {
            identity.role = embedded ?? .noAccess
        } else {
            // The requester may have chosen the SANs, so an embedded role can only lower the mapped one.
            identity.role = min(mappedRole(of: certificate), embedded ?? .admin)
            if certificate.hasServerKey { identity.role = min(identity.role, defaultRole) }
            // Likewise, an embedded scope can only narrow the mapped one.
            let mapped: CacheScope? = scopes.first { $0.pattern.matches(certificate) }?.scope
            // Administrators manage all scopes, and the role metrics sees none.
            let needsScope: Bool = !scopes.isEmpty && (identity.role == .read || identity.role == .build)
            if needsScope, mapped == nil, identity.scope.isRoot {
                identity.role = .noAccess
                identity.lacksScopeRule = true
            }
            if let mapped, !mapped.contains(identity.scope) {
                if !identity.scope.contains(mapped) { identity.conflictingScope = identity.scope }
                identity.scope = mapped
            }
        }
        return identity
    }

    /// Returns the highest role that has a matching pattern.
    private func mappedRole(of certificate: ClientCertificate) -> Role {
        let rules: [(role: Role, patterns: [CertificatePattern])] = [
            (.admin, admin), (.build, build), (.read, read), (.metrics, metrics),
        ]
        return rules.first { $0.patterns.contains { $0.matches(certificate) } }?.role ?? defaultRole
    }
}

/// Gives a scope to the certificates that match a pattern, written as `shop/main:OU=shop`.
package struct ScopeRule: Sendable, Hashable, CustomStringConvertible {
    package let scope: CacheScope
    let pattern: CertificatePattern

    package init?(_ text: String) {
        let parts = text.split(separator: ":", maxSplits: 1, omittingEmptySubsequences: false).map(String.init)
        guard parts.count == 2, !parts[0].isEmpty, let scope = CacheScope(parts[0] == "/" ? "" : parts[0]),
            let pattern = CertificatePattern(parts[1])
        else { return nil }
        self.scope = scope
        self.pattern = pattern
    }

    package var description: String { "\(scope):\(pattern)" }
}
