internal import Authorization
internal import ClusterModel
internal import Interfaces
internal import SwiftProtobuf
internal import Worker

extension NodeConfiguration {
    /// Returns the limits on the builds of a scope, for `peerbuild whoami`, under the keys of `scopeSettings`.
    ///
    /// A limit on one build appears once, with its strictest value. Any other key appears for each scope that sets it,
    /// because it holds for that scope's builds together. `disk` has the limits that the node enforces now.
    func limits(of scope: CacheScope, disk: [DiskOwner: Int64], savedImageQuota quota: Int64) -> [LimitView] {
        let (limits, tables) = (ScopeLimits(of: scope, in: scopes), scopes.applying(to: scope))
        func shortest(_ durations: [Duration?]) -> Duration? {
            durations.compactMap(\.self).filter { $0 > .zero }.min()
        }
        var own = ScopePolicy()
        var combined: Set<AnyKeyPath> = [
            \ScopePolicy.isUntrusted, \ScopePolicy.sharesSecretResults, \ScopePolicy.sharesSavedImages,
            \ScopePolicy.isAssignedElsewhere,
        ]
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

        var budgets: [AnyKeyPath: [(scope: CacheScope, policy: ScopePolicy)]] = [:]
        func setBudgets<Value: Comparable>(_ key: WritableKeyPath<ScopePolicy, Value?>, _ values: [(CacheScope, Value)])
        {
            budgets[key] = Dictionary(values, uniquingKeysWith: min).sorted { $0.key < $1.key }.map { scope, value in
                var policy = ScopePolicy()
                policy[keyPath: key] = value
                return (scope, policy)
            }
        }
        setBudgets(\.slots, [limits.slots, limits.untrustedSlots].flatMap { $0.map { ($0.key, $0.value) } })
        setBudgets(\.bytesMax, disk.map { ($0.key.scope, $0.value) })
        let images = scopes.limits(of: scope, \.savedImageQuota, within: quota)
        setBudgets(\.savedImageQuota, images.map { ($0.key.scope, $0.value) } + [(.root, quota)])

        return Self.scopeSettings.flatMap { setting in
            let sources = combined.contains(setting.property) ? [(scope, own)] : budgets[setting.property] ?? tables
            return sources.compactMap { scope, policy -> LimitView? in
                let values = setting.texts(policy)
                // An empty egress-allow is a limit.
                let isSet = setting.property == \ScopePolicy.egress.allow && policy.egress.allow != nil
                guard isSet || values != setting.texts(ScopePolicy()) else { return nil }
                return .with {
                    $0.key = setting.key
                    $0.values = values
                    $0.scope = scope.description
                }
            }
        }
    }
}
