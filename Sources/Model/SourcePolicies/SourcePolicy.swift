package import LLB

/// A client's rules for the sources of a build.
package typealias SourcePolicy = Moby_Buildkit_V1_Sourcepolicy_Policy

extension SourcePolicy {
    /// An action for the sources whose identifier and attributes a selector matches.
    package typealias Rule = Moby_Buildkit_V1_Sourcepolicy_Rule
}

extension SourcePolicy.Rule {
    /// Creates a rule for the sources that match `identifier`.
    ///
    /// A conversion sets `attributes` and the identifier `replacement`, in which `$1` is the text of the first `*` or
    /// group.
    package init(
        _ action: Moby_Buildkit_V1_Sourcepolicy_PolicyAction, _ identifier: String,
        match: Moby_Buildkit_V1_Sourcepolicy_MatchType = .wildcard, replacement: String? = nil,
        attributes: [String: String] = [:]
    ) {
        self.init()
        self.action = action
        selector.identifier = identifier
        selector.matchType = match
        guard let replacement else { return }
        updates.identifier = replacement
        updates.attrs = attributes
    }
}

/// The reason why a policy rejects a source, with BuildKit's messages.
package struct SourcePolicyError: Error, Hashable, CustomStringConvertible {
    package let description: String

    init(_ description: String) { self.description = description }

    /// A selector that cannot be evaluated.
    static func matching(_ reason: String) -> Self { Self("error matching source policy: \(reason)") }
}
