package import ClusterModel

/// The restrictions on the builds of one cache scope: the strictest values of all tables that apply to it.
package struct ScopeLimits: Sendable, Hashable {
    /// Long enough for a pull request to wait for its review.
    package static let defaultExpiry = Duration.seconds(14 * 86_400)

    private var scope = CacheScope.root
    /// Nil allows all.
    package private(set) var entitlements: Set<Entitlement>?
    package private(set) var priorityMax = BuildPriority.high
    package private(set) var stepTimeout: Duration?
    package private(set) var buildTimeout: Duration?
    /// Whether the node connects to its own loopback addresses for its builds.
    package private(set) var allowsLoopback = true
    /// Conditions on the labels of the nodes that run its programs.
    package private(set) var constraints: [LabelConstraint] = []
    /// Those of `constraints` that hold for all work of its builds, because sources need the client's credentials.
    package private(set) var sourceConstraints: [LabelConstraint] = []
    /// The slot limits of the scope and its ancestors.
    package private(set) var slots: [CacheScope: Int] = [:]
    /// The parts of its trusted ancestors' `slots` that all untrusted scopes together may hold; empty if it is trusted.
    package private(set) var untrustedSlots: [CacheScope: Int] = [:]
    /// The time without use after which its cache is removed; nil for never.
    package private(set) var expiresAfter: Duration?

    /// No restrictions.
    package init() {}

    package init(of scope: CacheScope, in policies: ScopePolicies) {
        self.scope = scope
        let tables = policies.applying(to: scope)
        // A grant is not inherited, or a pull request would get the privileges of its target branch.
        let hasGrant = policies.granting(to: scope).contains { $0.entitlements != nil }
        entitlements = scope.isRoot || hasGrant ? nil : []
        if let label = policies.untrustedNodes {
            let isUntrusted: Bool = policies.isUntrusted(scope)
            constraints = [isUntrusted ? label : label.negated]
            if !isUntrusted { sourceConstraints = constraints }
        }
        for (limited, policy) in tables {
            if let listed = policy.entitlements { entitlements = entitlements?.intersection(listed) ?? listed }
            if let count = policy.slots { slots[limited] = min(count, slots[limited] ?? count) }
            constraints += policy.constraints.filter { !constraints.contains($0) }
        }
        if let untrusted = policies.untrustedAncestor(of: scope) {
            // The parent of guests has no builds of its own to keep slots for.
            let guests = untrusted.components.last?.hasPrefix("guest-") == true ? untrusted.parent : nil
            untrustedSlots = slots.filter { !untrusted.contains($0.key) && $0.key != guests && $0.value > 1 }
                .mapValues { $0 - max(1, $0 / 4) }
        }
        priorityMax = tables.compactMap(\.policy.priorityMax).min() ?? .high
        stepTimeout = tables.compactMap(\.policy.stepTimeout).min()
        buildTimeout = tables.compactMap(\.policy.buildTimeout).min()
        allowsLoopback = tables.map(\.policy.egress).allowLoopback
        let expiries = tables.compactMap(\.policy.expiresAfter)
        if expiries.isEmpty {
            expiresAfter = scope.components.count > 1 ? Self.defaultExpiry : nil
        } else if !scope.isRoot {
            expiresAfter = expiries.filter { $0 > .zero }.min()
        }
    }

    /// Returns why the scope may not use one of these entitlements; nil if it may use all.
    package func denial(of wanted: some Sequence<Entitlement>) -> String? {
        let names = wanted.map { $0.isDevice ? Entitlement.device : $0 }
        guard let entitlements, let name = names.filter({ !entitlements.contains($0) }).min() else { return nil }
        // A job's scope lasts only as long as its pull request or run.
        let table = scope.components.map { name in
            ScopePolicies.untrustedPrefixes.first(where: name.hasPrefix).map { $0 + "*" } ?? name
        }
        return "permission denied: scope \(scope) may not use the entitlement \(name); build without it, or have an "
            + "administrator add it to `entitlements` in [scope.\"\(scope.isRoot ? "/" : table.joined(separator: "/"))\"]"
    }

    /// Returns why a build may not start; nil if it may.
    ///
    /// The default priority is never denied: `restrict` lowers it.
    package func denial(of build: BuildIdentity) -> String? {
        guard build.priority <= max(priorityMax, .normal) else {
            return "permission denied: the max-priority of scope \(scope) is \(priorityMax); build without --priority"
        }
        return denial(of: build.entitlements)
    }

    /// Lowers a build's priority and step timeout to these limits.
    package func restrict(_ build: inout BuildIdentity) {
        build.priority = min(build.priority, priorityMax)
        build.stepTimeout = [build.stepTimeout, stepTimeout].compactMap(\.self).min()
    }
}
