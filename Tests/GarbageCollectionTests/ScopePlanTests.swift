import Authorization
import ClusterModel
import GarbageCollection
import Interfaces
import Testing

struct ScopePlanTests {
    private static let day: Int64 = 86_400_000_000_000

    /// A plan for entries of 10 bytes, each named after its scope and idle for some days.
    private static func plan(_ idle: [String: Int64]) throws -> GCPlan {
        let records = try idle.map { path, days in
            var usage = CacheUsage(id: path, kind: "regular", size: 10, created: (100 - days) * day)
            usage.scope = try #require(CacheScope(path))
            return usage
        }
        return GCPlan(DiskUsageReport(records: records, freeBytes: 0), now: 100 * day)
    }

    @Test func `a child scope expires unless it or a descendant was used`() throws {
        var plan = try Self.plan(["": 90, "a": 90, "a/main": 90, "a/main/new": 1, "a/main/old": 15, "b": 90, "b/x": 20])
        plan.enforce(ScopePolicies())
        #expect(plan.removals.map(\.id).sorted() == ["a/main/old", "b/x"])
    }

    @Test func `a disk limit holds for a subtree, and evicts nothing outside it`() throws {
        var policies = ScopePolicies()
        policies.tables[try #require(ScopePattern("a")), default: ScopePolicy()].bytesMax = 20
        var plan = try Self.plan(["": 9, "a": 1, "a/x": 3, "a/y": 2, "ab": 9])
        plan.enforce(policies)
        #expect(plan.removals.map(\.id) == ["a/x"])
    }
}
