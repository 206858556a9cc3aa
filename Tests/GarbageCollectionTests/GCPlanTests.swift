import ClusterModel
import GoFormats
import Interfaces
import Testing

@testable import GarbageCollection

struct GCPlanTests {
    private static func thing(
        _ id: String, kind: String = "regular", from parents: [String] = [], lastUsed: Int64 = 0, inUse: Bool = false
    ) -> CacheUsage {
        var usage = CacheUsage(id: id, kind: kind, size: 10, created: 0)
        usage.lastUsed = lastUsed
        usage.isInUse = inUse
        usage.parents = parents
        return usage
    }

    /// Returns the evictions from a disk with 100 free bytes at time 40.
    private static func removed(_ records: [CacheUsage], _ policies: GCPolicy...) throws -> [String] {
        var plan = GCPlan(DiskUsageReport(records: records, freeBytes: 100), now: 40)
        for policy in policies { try plan.apply(policy) }
        #expect(plan.free == 100 + plan.removals.reduce(0) { $0 + $1.size })
        #expect(plan.total == records.reduce(0) { $0 + $1.size } - plan.free + 100)
        return plan.removals.map(\.id)
    }

    @Test func `what the bucket has is evicted before much older entries that it lacks`() throws {
        var stored = Self.thing("stored", lastUsed: 39)
        stored.isInBucket = true
        #expect(try Self.removed([Self.thing("local"), stored], GCPolicy(bytesMax: 10)) == ["stored"])
    }

    private static let four = [
        thing("new", lastUsed: 30), thing("old", lastUsed: 10), thing("busy", lastUsed: 0, inUse: true),
        thing("mine", kind: "internal", lastUsed: 5),
    ]

    @Test(arguments: [
        (GCPolicy(), ["old", "new"]), (GCPolicy(includesAll: true), ["mine", "old", "new"]),
        (GCPolicy(keepDuration: 20), ["old"]), (GCPolicy(reservedBytes: 30), ["old"]),
        (GCPolicy(bytesMax: 20), ["old", "new"]), (GCPolicy(freeBytesMin: 105), ["old"]),
        (GCPolicy(freeBytesMin: 90), []), (GCPolicy(filters: ["id==new"]), ["new"]),
        (GCPolicy(reservedBytes: 30, bytesMax: 10), ["old"]),
        (GCPolicy(bytesMax: 30, freeBytesMin: 120), ["old", "new"]),
    ])
    func `a policy evicts least recently used entries that are not in use until it is satisfied`(
        policy: GCPolicy, expected: [String]
    ) throws {
        #expect(try Self.removed(Self.four, policy) == expected)
    }

    @Test func `a parent is never evicted before its children, nor while one of them is kept`() throws {
        // The base counts as used with its children, regardless of its own time; equal layers form a cycle.
        let records = [
            Self.thing("base", lastUsed: 1), Self.thing("old", from: ["base"], lastUsed: 10),
            Self.thing("new", from: ["base"], lastUsed: 30), Self.thing("root", lastUsed: 1),
            Self.thing("busy", from: ["root"], lastUsed: 1, inUse: true), Self.thing("x", from: ["y"], lastUsed: 5),
            Self.thing("y", from: ["x"], lastUsed: 5),
        ]
        let all = try Self.removed(records, GCPolicy())
        #expect(Set(all) == ["x", "y", "old", "new", "base"] && all.suffix(3) == ["old", "new", "base"])
        #expect(try Self.removed(records, GCPolicy(keepDuration: 20)).suffix(1) == ["old"])
        #expect(try Self.removed(records, GCPolicy(filters: ["id==base"])) == [])
        #expect(try Self.removed(records, GCPolicy(reservedBytes: 40)).count == 3)
    }

    @Test func `each policy applies to what the earlier ones have left`() throws {
        let first = GCPolicy(filters: ["id==new"], bytesMax: 35)
        #expect(try Self.removed(Self.four, first, GCPolicy(bytesMax: 30)) == ["new"])
        #expect(try Self.removed(Self.four, first, GCPolicy(bytesMax: 20)) == ["new", "old"])
        // A child that an earlier policy evicted no longer protects its parent.
        let pair = [Self.thing("parent"), Self.thing("child", from: ["parent"])]
        #expect(
            try Self.removed(pair, GCPolicy(filters: ["id==child"]), GCPolicy()) == ["child", "parent"])
    }

    @Test func `a replicated entry ages four times as fast, but is not evicted before its children`()
        throws
    {
        func removed(_ idle: [Int64], elsewhere: Set<Int>, parents: [String: [String]] = [:]) throws -> [String] {
            try Self.removed(
                idle.enumerated().map { index, idle in
                    var thing = Self.thing("\(index)", from: parents["\(index)"] ?? [], lastUsed: 40 - idle)
                    thing.keepers = elsewhere.contains(index) ? [PeerID(rawValue: 1)] : []
                    return thing
                }, GCPolicy())
        }
        #expect(try removed([10, 3, 2], elsewhere: [1]) == ["1", "0", "2"])
        #expect(try removed([10, 3, 2], elsewhere: [2]) == ["0", "2", "1"])
        #expect(try removed([10, 3, 2], elsewhere: [0, 1], parents: ["2": ["0"]]) == ["1", "2", "0"])
    }

    @Test func `an invalid filter evicts nothing`() {
        #expect(throws: FilterError.self) { try Self.removed(Self.four, GCPolicy(filters: ["id=new"])) }
    }
}
