package import ClusterModel

/// The contents of a verified certificate that decide a client's identity.
package struct ClientCertificate: Sendable, Hashable {
    /// An attribute of the subject, or a type of subject alternative name (SAN).
    package enum Field: String, Sendable, CaseIterable {
        case commonName = "CN"
        case organization = "O"
        case organizationalUnit = "OU"
        case dns = "DNS"
        case uri = "URI"
        case email = "EMAIL"
    }

    /// The URI SAN that marks a CA of `peerbuild cert init`.
    package static let authorityURI = "peerbuild:ca"
    /// The start of the URI SAN of `peerbuild cert issue`, which `KEY=VALUE` parameters follow, separated by `&`.
    private static let clientPrefix = "peerbuild:client?"
    private static let scopeParameter = "&scope="

    package var fields: [Field: [String]]
    /// The Unix time at which it expires.
    package var expiry: Int
    /// Whether it was issued by a trusted root CA that `peerbuild cert init` made.
    package var isFromClusterCA: Bool
    /// Whether it has the key of the node's own server certificate.
    package var hasServerKey: Bool

    package init(fields: [Field: [String]], expiry: Int, isFromClusterCA: Bool, hasServerKey: Bool) {
        self.fields = fields
        self.expiry = expiry
        self.isFromClusterCA = isFromClusterCA
        self.hasServerKey = hasServerKey
    }

    /// Returns the URI SAN that embeds a role and a scope.
    package static func uri(role: Role, scope: CacheScope = .root) -> String {
        clientPrefix + "role=" + role.rawValue + (scope.isRoot ? "" : scopeParameter + scope.path)
    }

    /// The URI SANs with the scheme `peerbuild`.
    var parameterURIs: [String] {
        fields[.uri, default: []].filter { $0.lowercased().utf8.starts(with: "peerbuild:".utf8) }
    }

    /// The embedded role and scope; nil if there is another parameter, because that could be a restriction.
    var embedded: (role: Role, scope: CacheScope)? {
        let path = parameterURIs.first?.drop { $0 != "&" }.dropFirst(Self.scopeParameter.count) ?? ""
        guard let scope = CacheScope(String(path)) else { return nil }
        return Role.allCases.first { parameterURIs == [Self.uri(role: $0, scope: scope)] }.map { ($0, scope) }
    }
}
