package import ClusterModel

/// The settings of one `[scope."PATTERN"]` table.
package struct ScopePolicy: Sendable, Hashable {
    /// The maximum age of the cached results that builds use; zero for no limit.
    package var cacheTTL = Duration.zero
    /// Whether descendants may read what the scope's steps made with a secret or an SSH agent.
    package var sharesSecretResults = false
    package var egress = EgressRules()
    /// Whether the scope's builds may use the node's AWS credentials and registry client certificates.
    package var usesNodeCredentials = false
    /// Conditions on the labels of the nodes that run its programs, each `KEY=VALUE` or `KEY!=VALUE`.
    package var constraints: [String] = []
    /// The entitlements that its builds may ask for; nil leaves that to other tables.
    package var entitlements: Set<Entitlement>?
    package var priorityMax: BuildPriority?
    package var stepTimeout: Duration?
    /// The most concurrent `RUN` steps of the scope and its descendants in the whole cluster.
    package var slots: Int?
    /// The most cache of the scope and its descendants on each node.
    package var bytesMax: Int64?
    /// The time without use after which its cache is removed; zero is never.
    package var expiresAfter: Duration?
    /// The most bytes of saved images of the scope and its descendants in the whole cluster.
    package var savedImageQuota: Int64?
    /// The longest time for which its saved images are kept.
    package var savedImageTTL: Duration?
    /// Whether it runs the code of strangers; nil leaves that to its name.
    package var isUntrusted: Bool?

    package init() {}
}

/// A pattern for scopes of one depth, such as `shop/main/pr-*`.
///
/// A name that ends in `*` matches every name with that prefix. `/` is the root.
package struct ScopePattern: Sendable, Hashable, CustomStringConvertible {
    package let description: String
    private let names: [Substring]

    package init?(_ text: String) {
        description = text
        names = text == "/" ? [] : text.split(separator: "/", omittingEmptySubsequences: false)
        let example = names.map { $0.last == "*" ? $0.dropLast() + "x" : $0 }.joined(separator: "/")
        guard !text.isEmpty, CacheScope(example) != nil else { return nil }
    }

    package func matches(_ scope: CacheScope) -> Bool {
        names.elementsEqual(scope.components) { $0.last == "*" ? $1.starts(with: $0.dropLast()) : $0 == $1 }
    }
}

/// All `[scope."PATTERN"]` tables of a node.
package struct ScopePolicies: Sendable, Hashable {
    /// The starts of the names that logins give to untrusted scopes.
    package static let untrustedPrefixes = ["pr-", "run-", "guest-"]

    package var tables: [ScopePattern: ScopePolicy] = [:]

    package init() {}

    /// Returns the tables that match exactly this scope, ordered by their patterns.
    package func matching(_ scope: CacheScope) -> [ScopePolicy] {
        tables.filter { $0.key.matches(scope) }.sorted { $0.key.description < $1.key.description }.map(\.value)
    }

    /// Whether the builds of a scope get the strict defaults for the code of strangers.
    package func isUntrusted(_ scope: CacheScope) -> Bool { untrustedAncestor(of: scope) != nil }

    /// Returns the outermost untrusted scope that contains `scope`, which may be `scope` itself; nil if there is none.
    ///
    /// Logins give pull requests, untrusted jobs and guests a scope with a reserved name. The mark is therefore part of
    /// the path, and reaches nodes that do not have the login rules. A table can override it, but not for a descendant.
    package func untrustedAncestor(of scope: CacheScope) -> CacheScope? {
        scope.readable.dropLast().last { ancestor in
            let marks = matching(ancestor).compactMap(\.isUntrusted)
            guard marks.isEmpty else { return marks.contains(true) }
            return ancestor.components.count > 1
                && Self.untrustedPrefixes.contains { ancestor.components.last?.starts(with: $0) == true }
        }
    }

    /// Whether the builds of a scope may use the node's own credentials; descendants do not inherit the permission.
    package func allowsNodeCredentials(in scope: CacheScope) -> Bool {
        scope.isRoot || matching(scope).contains(where: \.usesNodeCredentials)
    }

    /// Whether the descendants of `scope` may read what its steps made with a secret or an SSH agent.
    package func sharesSecretResults(of scope: CacheScope) -> Bool {
        tables.contains { $0.value.sharesSecretResults && $0.key.matches(scope) }
    }

    /// Returns the egress lists that a build in this scope must pass.
    package func egressRules(of scope: CacheScope) -> [EgressRules] {
        applying(to: scope).map(\.policy.egress).filter { $0 != EgressRules() }
    }

    /// Returns the tables that match a scope or one of its ancestors, each with the scope that it matches, root first.
    ///
    /// A restriction must hold for all of them, because a client could otherwise escape it by narrowing its scope.
    package func applying(to scope: CacheScope) -> [(scope: CacheScope, policy: ScopePolicy)] {
        scope.readable.reversed().flatMap { ancestor in matching(ancestor).map { (ancestor, $0) } }
    }
}
