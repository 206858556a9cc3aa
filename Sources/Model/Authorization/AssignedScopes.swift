package import ClusterModel

/// The scopes that a node's login rules, guest scope and `roles.scopes` give to clients, for checks of its tables.
package struct AssignedScopes: Sendable {
    /// Stands for the value of a claim.
    private static let claim = "{}"
    /// Shorter names, such as `v1` and `v2`, are often one edit apart on purpose.
    private static let comparedLengthMin = 4

    /// The names of each kind of scope, as in a `ScopePattern`, or `claim`.
    private var templates: [[String]]
    /// Whether rules name the teams' scopes, so that a table for another one is suspect.
    private let hasRules: Bool

    package init(login: LoginSettings, roles: RoleMapping) {
        hasRules = !login.rules.isEmpty || !roles.scopes.isEmpty
        templates = roles.scopes.map(\.scope.components)
        if let guests = login.guestScope { templates.append(guests.components + ["guest-*"]) }
        for rule in login.rules {
            let names = rule.scope.split(separator: "/").map { name in
                name.first == "{" ? Self.claim : name.contains("{") ? name.prefix { $0 != "{" } + "*" : String(name)
            }
            let hasEvents = rule.provider == .github || rule.provider == .gitlab
            let children = hasEvents ? ["pr-*", "run-*", "tag-*"] : rule.isUntrusted == true ? ["run-*"] : []
            templates += [names] + children.map { names + [$0] }
        }
    }

    /// Returns an example of each kind of untrusted scope that logins give, or that a table is written for.
    package func untrustedExamples(in policies: ScopePolicies) -> [CacheScope] {
        let examples = (templates + policies.tables.keys.map(\.names)).compactMap { names in
            CacheScope(
                names.map { $0.replacing(Self.claim, with: "x").replacing("*", with: "x") }.joined(separator: "/"))
        }
        return Set(examples.filter(policies.isUntrusted)).sorted()
    }

    /// Returns the pattern with the first name corrected that is one edit away from an assigned one; nil if it has none.
    package func correction(of pattern: ScopePattern) -> String? {
        var candidates = templates
        for (index, name) in pattern.names.enumerated() {
            let known = candidates.compactMap { $0.dropFirst(index).first }.filter { $0 != Self.claim }
            if !known.contains(where: { Self.overlaps(name, $0) }),
                let near = known.first(where: { Self.isNearMiss(name, of: $0) })
            {
                var names = pattern.names
                names[index] = near
                return names.joined(separator: "/")
            }
            candidates.removeAll { index >= $0.count || !Self.overlaps(name, $0[index]) }
        }
        return nil
    }

    /// Whether there are rules, and none gives a scope to which a table with this pattern applies.
    ///
    /// A client can narrow its scope, so every descendant of an assigned scope counts.
    package func misses(_ pattern: ScopePattern) -> Bool {
        hasRules && !templates.contains { zip(pattern.names, $0).allSatisfy(Self.overlaps) }
    }

    /// Whether some name of a scope matches both a table's name and a template's.
    private static func overlaps(_ name: String, _ template: String) -> Bool {
        // The value of a claim never gives a reserved name.
        guard template != claim else { return !LoginRule.childPrefixes.contains(where: name.hasPrefix) }
        return matchesWildcard(name, template) || matchesWildcard(template, name)
    }

    /// Whether the names differ only in case, in one character, or in the order of two neighbours.
    package static func isNearMiss(_ name: String, of known: String) -> Bool {
        var (left, right) = (name.lowercased()[...], known.lowercased()[...])
        while !left.isEmpty, left.first == right.first {
            left = left.dropFirst()
            right = right.dropFirst()
        }
        while !left.isEmpty, left.last == right.last {
            left = left.dropLast()
            right = right.dropLast()
        }
        let isOneEdit = max(left.count, right.count) <= 1 || left.count == 2 && left.elementsEqual(right.reversed())
        return known.count >= comparedLengthMin && isOneEdit
    }
}
