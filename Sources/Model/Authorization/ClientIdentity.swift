package import ClusterModel
internal import GoFormats

/// The name, role and scope of a client.
package struct ClientIdentity: Sendable, Hashable {
    /// A client that presented no usable certificate to a listener that requires one.
    package static let anonymous = ClientIdentity(name: "anonymous", role: .noAccess)
    /// A client of a Unix socket, or of a TCP listener without client certificates.
    package static let unauthenticatedAdmin = ClientIdentity(name: "unauthenticated", role: .admin)

    package let name: String
    package var role: Role
    /// The widest scope that it may build in.
    package var scope = CacheScope.root
    /// The further scopes that it may see in the dashboard.
    package var otherScopes: [CacheScope] = []
    /// The Unix time at which its certificate expires.
    package var expiry = Int.max
    /// The parameters of its certificate, if this version does not know all of them.
    package var unknownParameters: String?
    /// The scope of its certificate, if that is outside the scope that the node's rules give it.
    package var conflictingScope: CacheScope?
    /// Whether the node gives scopes by rules, and none matches its certificate.
    package var lacksScopeRule: Bool = false

    package init(name: String, role: Role, scope: CacheScope = .root, expiry: Int = .max) {
        self.name = name
        self.role = role
        self.scope = scope
        self.expiry = expiry
    }

    /// The denial for a client whose identity is revoked.
    package var revocation: String {
        "permission denied: \"\(Self.escaped(name))\" is revoked; an administrator can restore it with "
            + "`peerbuild cert revoke --undo`"
    }

    /// Whether revoking `pattern`, a name with an optional trailing `*`, would apply to this client.
    package func isMatched(by pattern: String) -> Bool {
        self != .unauthenticatedAdmin && isIdentity(name, revokedBy: pattern)
    }

    /// The name in records and provenance; empty if it was not verified.
    package var verifiedName: String { self == .unauthenticatedAdmin ? "" : name }

    /// The scope whose builds it may see and change, with those of its descendants.
    package var visibleScope: CacheScope { role == .admin ? .root : scope }

    /// Tells apart the clients that own sessions and builds; a renewed certificate has the same value.
    package var owner: String { "\(role.rawValue) \(scope) \(name)" }

    /// Returns why the client may not call a method or request a path at a Unix time, or nil if it may.
    ///
    /// `needed` is nil for a method without a rule, which nobody may call. A connection can outlive its certificate;
    /// then it only gets the calls with `finishesBuild`.
    package func denial(of method: String, needing needed: Role?, at now: Int, finishesBuild: Bool = false) -> String? {
        let denied = "permission denied: \"\(Self.escaped(name))\""
        guard let needed else {
            return "\(denied) cannot call \(Self.escaped(method)), which has no access rule; report this as a bug"
        }
        if let unknownParameters {
            return "\(denied) has a certificate with parameters that this node does not know "
                + "(\(Self.escaped(unknownParameters))); upgrade the node, or use another certificate"
        }
        if let conflictingScope {
            return "\(denied) has a certificate for the scope \(conflictingScope), but roles.scopes of the node's "
                + "configuration limits it to \(scope); use a certificate for that scope or one below it"
        }
        if lacksScopeRule {
            return
                "\(denied) has a certificate that no rule in roles.scopes of the node's configuration matches; ask an "
                + "administrator for a rule, such as \"/:CN=\(Self.escaped(name))\" for the root scope"
        }
        guard role >= needed else {
            return "\(denied) has the role \(role.rawValue), but \(Self.escaped(method)) needs the role "
                + "\(needed.rawValue); ask an administrator for a certificate from `peerbuild cert issue --role "
                + "\(needed.rawValue)`, or for a pattern in roles.\(needed.rawValue) of the node's configuration"
        }
        guard now > expiry, !finishesBuild else { return nil }
        return "\(denied) has a certificate that has expired; connect again with a new one"
    }

    /// Truncates and percent-encodes a client's text, so that it cannot forge a line or a field of the log.
    package static func escaped(_ text: String) -> String {
        PercentEncoding.encode(bytes: Array(text.utf8.prefix(256))) { (byte: UInt8) in
            (0x21..<0x7F).contains(byte) && !#""%,=[\]"#.utf8.contains(byte)
        }
    }
}
