package import ClusterModel

/// The settings of one `[scope."PATTERN"]` table.
package struct ScopePolicy: Sendable, Hashable {
    /// The maximum age of the cached results that builds use; zero for no limit.
    package var cacheTTL = Duration.zero
    /// Whether descendants may read what the scope's builds fetched or made with credentials.
    package var sharesSecretResults = false
    /// Whether descendants may read the scope's saved images.
    package var sharesSavedImages = false
    /// Whether a full quota may remove tagged images of the scope and its descendants before they expire.
    package var evictsSavedImages: Bool = false
    package var egress = EgressRules()
    /// Whether the scope's builds may use the node's AWS credentials and registry client certificates.
    package var usesNodeCredentials = false
    /// Conditions on the labels of the nodes that run its programs.
    package var constraints: [LabelConstraint] = []
    /// The entitlements that its builds may ask for; nil leaves that to other tables.
    package var entitlements: Set<Entitlement>?
    package var priorityMax: BuildPriority?
    package var stepTimeout: Duration?
    package var buildTimeout: Duration?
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
    /// Whether clients get its scopes in a way that this node's rules do not show.
    package var isAssignedElsewhere: Bool = false

    package init() {}

    /// Whether builds could do more if the table did not apply.
    package var restricts: Bool {
        var rest: ScopePolicy = self
        rest.sharesSecretResults = false
        rest.sharesSavedImages = false
        rest.evictsSavedImages = false
        rest.usesNodeCredentials = false
        rest.isAssignedElsewhere = false
        if rest.isUntrusted == false { rest.isUntrusted = nil }
        if rest.egress.allowsLoopback == true { rest.egress.allowsLoopback = nil }
        return rest != ScopePolicy()
    }
}

/// A pattern for scopes of one depth, such as `shop/main/pr-*`.
///
/// A name that ends in `*` matches every name with that prefix. `/` is the root.
package struct ScopePattern: Sendable, Hashable, CustomStringConvertible {
    package let description: String
    package let names: [String]

    package init?(_ text: String) {
        description = text
        names = text == "/" ? [] : text.split(separator: "/", omittingEmptySubsequences: false).map(String.init)
        let example = names.map { $0.last == "*" ? $0.dropLast() + "x" : $0 }.joined(separator: "/")
        guard !text.isEmpty, CacheScope(example) != nil else { return nil }
    }

    package func matches(_ scope: CacheScope) -> Bool { covers(scope.components) }

    /// Whether it matches these names of a scope, or every scope that these names of a pattern match.
    func covers(_ others: some Sequence<String>) -> Bool { names.elementsEqual(others, by: matchesWildcard) }
}

/// All `[scope."PATTERN"]` tables of a node.
package struct ScopePolicies: Sendable, Hashable {
    /// The starts of the names that logins give to untrusted scopes.
    package static let untrustedPrefixes = ["pr-", "run-", "guest-"]

    package var tables: [ScopePattern: ScopePolicy] = [:]
    /// The default `slots` of an untrusted scope; a node raises it to its own number of slots.
    package var untrustedSlots = 4
    /// The label, as `KEY=VALUE`, of the nodes that run the programs of untrusted scopes and of no others.
    package var untrustedNodes: LabelConstraint?

    package init() {}

    /// Whether garbage collection may remove data that it has kept under the `earlier` tables.
    package func mayDeleteMore(than earlier: ScopePolicies) -> Bool {
        // An absent limit has a default that depends on the scope, so only two numbers show that one is higher.
        func isKept<Limit: Comparable>(_ old: Limit?, _ new: Limit?) -> Bool {
            guard let old, let new else { return old == new }
            return new >= old
        }
        func expiry(_ policy: ScopePolicy) -> Duration? {
            policy.expiresAfter.map { $0 == .zero ? .seconds(Int32.max) : $0 }
        }
        return Set(tables.keys).union(earlier.tables.keys).contains { pattern in
            let old: ScopePolicy = earlier.tables[pattern] ?? ScopePolicy()
            let new: ScopePolicy = tables[pattern] ?? ScopePolicy()
            let keepsLimits: Bool =
                isKept(old.bytesMax, new.bytesMax) && isKept(expiry(old), expiry(new))
                && isKept(old.savedImageQuota, new.savedImageQuota) && isKept(old.savedImageTTL, new.savedImageTTL)
            return !keepsLimits || old.isUntrusted != new.isUntrusted
                || (new.evictsSavedImages && !old.evictsSavedImages)
        }
    }

    /// Returns the tables that match exactly this scope, ordered by their patterns.
    package func matching(_ scope: CacheScope) -> [ScopePolicy] {
        tables.filter { $0.key.matches(scope) }.sorted { $0.key.description < $1.key.description }.map(\.value)
    }

    /// Whether a node with these labels is one of `untrustedNodes`.
    package func reserves(nodeWith labels: [String: String]) -> Bool {
        labels.contains { "\($0)=\($1)" == untrustedNodes?.flag }
    }

    /// Whether the builds of a scope get the strict defaults for the code of strangers.
    package func isUntrusted(_ scope: CacheScope) -> Bool { untrustedAncestor(of: scope) != nil }

    /// Returns the outermost untrusted scope that contains `scope`, which may be `scope` itself; nil if there is none.
    ///
    /// Logins give pull requests, untrusted jobs and guests a scope with a reserved name. The mark is therefore part of
    /// the path, and reaches nodes that do not have the login rules. A table can override it, but not for a descendant.
    package func untrustedAncestor(of scope: CacheScope) -> CacheScope? {
        scope.readable.last { isMarked($0.components[...]) }
    }

    /// Whether the last of these names makes a scope untrusted; for a pattern's names, every scope that they match.
    private func isMarked(_ names: ArraySlice<String>) -> Bool {
        func isReserved(_ name: String?) -> Bool { Self.untrustedPrefixes.contains { name?.starts(with: $0) == true } }
        guard !names.isEmpty else { return false }
        let marking = tables.filter { $0.value.isUntrusted != nil && $0.key.covers(names) }
        if marking.contains(where: { $0.value.isUntrusted == true }) { return true }
        return isReserved(names.last) && !marking.contains { isReserved($0.key.names.last) }
    }

    /// Returns those of the tables for exactly this scope that may give it more than its defaults.
    ///
    /// For an untrusted scope, they are the tables that match only untrusted scopes: `shop/*/pr-*`, but not `shop/*/*`.
    /// The names below the untrusted ancestor do not count, because a client chooses them by narrowing its scope.
    package func granting(to scope: CacheScope) -> [ScopePolicy] {
        guard let depth = untrustedAncestor(of: scope)?.components.count else { return matching(scope) }
        return tables.filter { $0.key.matches(scope) && isMarked($0.key.names.prefix(depth)) }.map(\.value)
    }

    /// Whether the builds of a scope may use the node's own credentials; descendants do not inherit the permission.
    package func allowsNodeCredentials(in scope: CacheScope) -> Bool {
        scope.isRoot || granting(to: scope).contains(where: \.usesNodeCredentials)
    }

    /// Whether the descendants of `scope` may read its saved images, as far as their access marks allow.
    package func sharesSavedImages(of scope: CacheScope) -> Bool {
        matching(scope).contains(where: \.sharesSavedImages)
    }

    /// Whether the descendants of `scope` may read what its builds fetched or made with credentials.
    package func sharesSecretResults(of scope: CacheScope) -> Bool {
        tables.contains { $0.value.sharesSecretResults && $0.key.matches(scope) }
    }

    /// Returns the egress rules that a build in this scope must pass.
    package func egressRules(of scope: CacheScope) -> [EgressRules] {
        applying(to: scope).map(\.policy.egress).filter { $0.hasLists || $0.allowsLoopback == false }
    }

    /// Returns the tables that match a scope or one of its ancestors, each with the scope that it matches, root first.
    ///
    /// A restriction must hold for all of them, because a client could otherwise escape it by narrowing its scope. The
    /// defaults of an untrusted scope count as one more table.
    package func applying(to scope: CacheScope) -> [(scope: CacheScope, policy: ScopePolicy)] {
        let untrusted = untrustedAncestor(of: scope)
        return scope.readable.reversed().flatMap { ancestor in
            (matching(ancestor) + (ancestor == untrusted ? [defaults(ofUntrusted: ancestor)] : [])).map {
                (ancestor, $0)
            }
        }
    }

    /// Returns the defaults of an outermost untrusted scope, without those that a table for it replaces.
    private func defaults(ofUntrusted scope: CacheScope) -> ScopePolicy {
        let own = granting(to: scope)
        var policy = ScopePolicy()
        func set<Value>(_ key: WritableKeyPath<ScopePolicy, Value?>, _ value: Value) {
            if own.allSatisfy({ $0[keyPath: key] == nil }) { policy[keyPath: key] = value }
        }
        // Hosted CI systems end a job after one to six hours.
        set(\.stepTimeout, .seconds(3_600))
        set(\.buildTimeout, .seconds(2 * 3_600))
        // Long enough for a weekend.
        set(\.expiresAfter, .seconds(72 * 3_600))
        set(\.savedImageTTL, .seconds(72 * 3_600))
        set(\.slots, untrustedSlots)
        set(\.priorityMax, .normal)
        set(\.egress.allowsLoopback, false)
        return policy
    }
}
