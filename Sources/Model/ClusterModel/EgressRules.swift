/// The `egress-allow` and `egress-deny` lists of one scope table, as written in the configuration.
package struct EgressRules: Hashable, Sendable {
    /// Nil allows everything that is not denied.
    package var allow: [String]?
    package var deny: [String]

    package init(allow: [String]? = nil, deny: [String] = []) {
        self.allow = allow
        self.deny = deny
    }
}
