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
            ($0.slots, $0.priorityMax, $0.stepTimeout, $0.constraints) = (2, .low, .seconds(90), ["pool=untrusted"])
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

    @Test func `narrowing a scope escapes none of its limits`() throws {
        let limits = try Self.limits("shop/main/pr-7/deeper")
        #expect(limits.constraints == ["pool=untrusted"])
        #expect(
            limits.slots.sorted { $0.key < $1.key }.map { "\($0.key) \($0.value)" } == ["shop 8", "shop/main/pr-7 2"])
        var build = BuildIdentity(id: "b")
        #expect(limits.denial(of: build) == nil)
        limits.restrict(&build)
        #expect(build.priority == .low && build.stepTimeout == .seconds(60))
        #expect(limits.denial(of: BuildIdentity(id: "b", priority: .high)) != nil)
    }
}
