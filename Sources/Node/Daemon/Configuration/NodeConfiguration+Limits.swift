internal import Authorization
internal import ClusterModel
internal import Interfaces
internal import SwiftProtobuf
internal import Worker

extension NodeConfiguration {
    /// Returns the limits on the builds of a scope, for `peerbuild whoami`, under the keys of `scopeSettings`.
    ///
    /// A limit on one build appears once, with its strictest value. Any other key appears for each scope that sets it,
    /// because it holds for that scope's builds together.
    func limits(of scope: CacheScope) -> [LimitView] {
        let (limits, tables) = (ScopeLimits(of: scope, in: scopes), scopes.applying(to: scope))
        func shortest(_ durations: [Duration?]) -> Duration? {
            durations.compactMap(\.self).filter { $0 > .zero }.min()
        }
        var own = ScopePolicy()
        var combined: Set<AnyKeyPath> = [\ScopePolicy.isUntrusted, \ScopePolicy.sharesSecretResults]
        func set<Value>(_ key: WritableKeyPath<ScopePolicy, Value>, _ value: Value) {
            own[keyPath: key] = value
            combined.insert(key)
        }
        set(\.constraints, limits.constraints)
        set(\.entitlements, limits.entitlements)
        set(\.priorityMax, limits.priorityMax)
        set(\.egress.allowsLoopback, limits.allowsLoopback)
        set(\.usesNodeCredentials, scopes.allowsNodeCredentials(in: scope))
        set(\.stepTimeout, shortest([limits.stepTimeout, stepLimits.timeout]))
        set(\.buildTimeout, limits.buildTimeout)
        set(\.expiresAfter, limits.expiresAfter)
        set(\.cacheTTL, shortest([cacheTTL] + tables.map(\.policy.cacheTTL)) ?? .zero)
        set(\.savedImageTTL, shortest([savedImages.ttl] + tables.map(\.policy.savedImageTTL)))

        var cluster = ScopePolicy()
        cluster.savedImageQuota = savedImages.quota
        return Self.scopeSettings.flatMap { setting in
            let sources = combined.contains(setting.property) ? [(scope, own)] : [(.root, cluster)] + tables
            return sources.compactMap { scope, policy -> LimitView? in
                let values = setting.texts(policy)
                // An empty egress-allow is a limit.
                let isSet = setting.property == \ScopePolicy.egress.allow && policy.egress.allow != nil
                guard isSet || values != setting.texts(ScopePolicy()) else { return nil }
                return .with { ($0.key, $0.values, $0.scope) = (setting.key, values, scope.description) }
            }
        }
    }
}
