package import ClusterModel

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
    /// The Unix time at which its certificate expires.
    package var expiry = Int.max
    /// The parameters of its certificate, if this version does not know all of them.
    package var unknownParameters: String?

    /// The name in records and provenance; empty if it was not verified.
    package var verifiedName: String { self == .unauthenticatedAdmin ? "" : name }

    /// The scope whose builds it may see and change, with those of its descendants.
    package var visibleScope: CacheScope { role == .admin ? .root : scope }

    /// Tells apart the clients that own sessions and builds; a renewed certificate has the same value.
    package var owner: String { "\(role.rawValue) \(scope) \(name)" }

    /// Returns why the client may not call a method or request a path at a Unix time, or nil if it may.
    ///
    /// `needed` is nil for a method without a rule, which nobody may call.
    package func denial(of method: String, needing needed: Role?, at now: Int) -> String? {
        let denied = "permission denied: \"\(Self.escaped(name))\""
        guard let needed else {
            return "\(denied) cannot call \(Self.escaped(method)), which has no access rule; report this as a bug"
        }
        if let unknownParameters {
            return "\(denied) has a certificate with parameters that this node does not know "
                + "(\(Self.escaped(unknownParameters))); upgrade the node, or use another certificate"
        }
        guard role >= needed else {
            return "\(denied) has the role \(role.rawValue), but \(Self.escaped(method)) needs the role "
                + "\(needed.rawValue); ask an administrator for a certificate from `peerbuild cert issue --role "
                + "\(needed.rawValue)`, or for a pattern in roles.\(needed.rawValue) of the node's configuration"
        }
        // A connection can outlive its certificate. Its running builds continue, but it starts nothing new.
        guard now > expiry, needed == .admin || method == AccessRules.solve else { return nil }
        return "\(denied) has a certificate that has expired; connect again with a new one"
    }

    /// Truncates and percent-encodes a client's text, so that it cannot forge a line or a field of the log.
    package static func escaped(_ text: String) -> String {
        text.utf8.prefix(256).map { byte in
            (0x21..<0x7F).contains(byte) && !#""%,=[\]"#.utf8.contains(byte)
                ? String(UnicodeScalar(byte)) : (byte < 16 ? "%0" : "%") + String(byte, radix: 16, uppercase: true)
        }.joined()
    }
}
