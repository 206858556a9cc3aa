/// The `egress-allow`, `egress-deny` and `allow-loopback` of one scope table, as written in the configuration.
package struct EgressRules: Hashable, Sendable {
    /// Nil allows everything that is not denied.
    package var allow: [String]?
    package var deny: [String]
    /// Nil leaves it to other tables.
    package var allowsLoopback: Bool?

    package init(allow: [String]? = nil, deny: [String] = [], allowsLoopback: Bool? = nil) {
        self.allow = allow
        self.deny = deny
        self.allowsLoopback = allowsLoopback
    }

    package var hasLists: Bool { allow != nil || !deny.isEmpty }
}

extension [EgressRules] {
    /// Whether a build with all these rules may reach a node's loopback addresses.
    package var allowLoopback: Bool { !contains { $0.allowsLoopback == false } }
}
