import Authorization
import ClusterModel
import Testing

struct ScopeLimitsTests {
    private static func limits(_ path: String) throws -> ScopeLimits {
        var policies = ScopePolicies()
        func set(_ pattern: String, _ change: (inout ScopePolicy) -> Void) throws {
            change(&policies.tables[try #require(ScopePattern(pattern)), default: ScopePolicy()])
        }
        try set("shop") { ($0.slots, $0.priorityMax, $0.stepTimeout) = (8, .normal, .seconds(60)) }
        try set("shop/main") { $0.entitlements = [.networkHost, .device] }
        try set("shop/main/own") { $0.entitlements = [.networkHost, .securityInsecure] }
        try set("shop/main/pr-*") {
            ($0.slots, $0.priorityMax, $0.stepTimeout) = (2, .low, .seconds(90))
            $0.constraints = ["pool=untrusted"].compactMap(LabelConstraint.init(flag:))
        }
        return ScopeLimits(of: try #require(CacheScope(path)), in: policies)
    }

    @Test(arguments: [
        ("", "security.insecure", true), ("other", "network.host", false), ("other", "device=a", false),
        ("shop/main", "network.host", true), ("shop/main", "device=a", true), ("shop/main", "security.insecure", false),
        ("shop/main/pr-7", "network.host", false), ("shop/main/own", "network.host", true),
        ("shop/main/own", "security.insecure", false),
    ])
    func `an entitlement needs a grant to the scope itself, within those of its ancestors`(
        path: String, name: String, isAllowed: Bool
    ) throws {
        #expect((try Self.limits(path).denial(of: [Entitlement(name)]) == nil) == isAllowed)
    }

    private static func policies(_ patterns: [String], _ change: (inout ScopePolicy) -> Void) throws -> ScopePolicies {
        var policies = ScopePolicies()
        for pattern in patterns {
            change(&policies.tables[try #require(ScopePattern(pattern)), default: ScopePolicy()])
        }
        return policies
    }

    @Test(arguments: [
        ("shop/main", nil), ("shop/dev/pr-7/a", "shop/dev/pr-7"), ("shop/main/run-5/pr-1", "shop/main/run-5"),
        ("pr-7", "pr-7"), ("shop/guests/guest-a", "shop/guests/guest-a"), ("forks/a/pr-1", "forks"), ("pr-team/a", nil),
        ("shop/main/pr-7", "shop/main/pr-7"), ("forks/pr-team", "forks"),
    ])
    func `a reserved name or a table marks a scope, and only a table for that name unmarks it`(
        path: String, expected: String?
    ) throws {
        var policies = try Self.policies(["pr-team", "shop/main/*", "forks/pr-team"]) { $0.isUntrusted = false }
        policies.tables.merge(try Self.policies(["forks"]) { $0.isUntrusted = true }.tables) { $1 }
        #expect(policies.untrustedAncestor(of: try #require(CacheScope(path)))?.path == expected)
    }

    @Test(arguments: [
        ("shop", "shop/main/pr-7", false), ("shop/main/*", "shop/main/pr-7", false),
        ("*/*/p*", "shop/main/pr-7", false),
        ("shop/*/pr-*", "shop/guest-a/pr-7", false), ("shop/*/pr-*", "shop/main/pr-7", true),
        ("shop/main/pr-7", "shop/main/pr-7", true),
    ])
    func `only a table for untrusted scopes loosens their defaults`(pattern: String, path: String, loosens: Bool) throws
    {
        let (scope, day) = (try #require(CacheScope(path)), Duration.seconds(86_400))
        let policies = try Self.policies([pattern]) {
            ($0.stepTimeout, $0.buildTimeout, $0.expiresAfter, $0.priorityMax) = (day, day, .zero, .high)
            ($0.entitlements, $0.usesNodeCredentials, $0.egress.allowsLoopback) = ([.networkHost], true, true)
        }
        let limits = ScopeLimits(of: scope, in: policies)
        let loosened = [
            limits.stepTimeout != .seconds(3_600), limits.buildTimeout != .seconds(7_200),
            limits.expiresAfter != day * 3,
            limits.priorityMax == .high, limits.denial(of: [.networkHost]) == nil, limits.allowsLoopback,
            policies.allowsNodeCredentials(in: scope), policies.egressRules(of: scope).allowLoopback,
        ]
        #expect(loosened == Array(repeating: loosens, count: loosened.count))
    }

    @Test func `an untrusted rule gives its jobs an untrusted child scope`() throws {
        var rule = LoginRule()
        (rule.provider, rule.issuer.url, rule.scope, rule.role) = (.kubernetes, "https://issuer.test", "shop", .admin)
        (rule.claims, rule.isUntrusted) = (["namespace": "ci"], true)
        let identity = try #require(try rule.identity(for: ["sub": "system:serviceaccount:ci:forks"]))
        #expect(
            identity.role == .build && ScopePolicies().untrustedAncestor(of: identity.scope)?.parent?.path == "shop")
    }

    @Test func `untrusted scopes have few slots each, and leave their team some of its own`() throws {
        let guest = try Self.limits("shop/main/guests/guest-1/narrowed")
        #expect(guest.slots.values.sorted() == [4, 8] && guest.untrustedSlots.map { "\($0) \($1)" } == ["shop 6"])
        #expect(try Self.limits("shop/main").untrustedSlots.isEmpty)
    }

    @Test func `narrowing a scope escapes none of its limits`() throws {
        let limits = try Self.limits("shop/main/pr-7/deeper")
        #expect(limits.constraints.map(\.flag) == ["pool=untrusted"])
        #expect(
            limits.slots.sorted { $0.key < $1.key }.map { "\($0.key) \($0.value)" } == ["shop 8", "shop/main/pr-7 2"])
        var build = BuildIdentity(id: "b")
        #expect(limits.denial(of: build) == nil)
        limits.restrict(&build)
        #expect(build.priority == .low && build.stepTimeout == .seconds(60))
        #expect(limits.denial(of: BuildIdentity(id: "b", priority: .high)) != nil)
    }
}
