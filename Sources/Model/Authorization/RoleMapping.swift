internal import ClusterModel

/// Derives identities from certificates, with the rules of the `[roles]` table for those of an external CA.
package struct RoleMapping: Sendable, Hashable {
    package var admin: [CertificatePattern] = []
    package var build: [CertificatePattern] = []
    package var read: [CertificatePattern] = []
    /// The role of a certificate that no pattern matches.
    package var defaultRole = Role.build

    package init() {}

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
        }
        return identity
    }

    /// Returns the highest role that has a matching pattern.
    private func mappedRole(of certificate: ClientCertificate) -> Role {
        let rules: [(role: Role, patterns: [CertificatePattern])] = [(.admin, admin), (.build, build), (.read, read)]
        return rules.first { $0.patterns.contains { $0.matches(certificate) } }?.role ?? defaultRole
    }
}
