import Interfaces
import Testing

@testable import GarbageCollection

struct DiskLimitsTests {
    private static let gigabyte: Int64 = 1_000_000_000

    @Test func `by default the cache may use most of a small disk and 100 GB of a large one`() {
        let small = DiskLimits().policies(on: 10 * Self.gigabyte)
        #expect(small.count == 4 && small[0].filters.count == 3 && small[0].keepDuration == 48 * 3_600 * Self.gigabyte)
        #expect(
            small[2]
                == GCPolicy(
                    reservedBytes: Self.gigabyte, bytesMax: 8 * Self.gigabyte, freeBytesMin: 2 * Self.gigabyte))
        #expect(small[1].keepDuration > 0 && small[1].bytesMax == small[2].bytesMax && small[3].includesAll)
        let large = DiskLimits().policies(on: 1_000 * Self.gigabyte)[3]
        #expect(large.reservedBytes == 10 * Self.gigabyte && large.bytesMax == 100 * Self.gigabyte)
    }

    @Test func `configured limits replace the defaults, in bytes or as a percentage of the disk`() {
        var limits = DiskLimits()
        limits.maximum = .percent(60)
        limits.minimumFree = .bytes(7)
        #expect(limits.policies(on: 1_000)[2] == GCPolicy(bytesMax: 600, freeBytesMin: 7))
        var policy = DiskLimits.Policy()
        policy.filters = ["type==regular"]
        policy.reserved = .percent(10)
        limits.policies = [policy]
        let own = GCPolicy(filters: ["type==regular"], reservedBytes: 100)
        #expect(limits.policies(on: 1_000) == [own, GCPolicy(includesAll: true, freeBytesMin: 7)])
        limits.minimumFree = nil
        #expect(limits.policies(on: 1_000) == [own])
        #expect(limits.hardLimit(on: 1_000, share: 1_000) == DiskHardLimit(bytesMax: 600, freeBytesMin: 100))
    }

    @Test func `the hard limit applies even when garbage collection is disabled`() {
        var limits = DiskLimits()
        limits.collects = false
        #expect(limits.policies(on: 1_000).isEmpty)
        #expect(limits.hardLimit(on: 1_000, share: 1_000) == DiskHardLimit(bytesMax: nil, freeBytesMin: 100))
        #expect(limits.hardLimit(on: 1 << 50, share: 1 << 50).freeBytesMin == 2 << 30)
    }

    /// Returns the evictions among ten entries of 10 bytes each, on a full disk of 1,000 bytes.
    private static func removed(
        for space: Int64 = 0, isUrgent: Bool = false, _ change: (inout DiskLimits) -> Void
    ) throws -> (names: [String], hasSpace: Bool) {
        var limits = DiskLimits()
        change(&limits)
        let things = (Int64(0)..<10).map { CacheUsage(id: "\($0)", kind: "regular", size: 10, created: $0) }
        var plan = GCPlan(DiskUsageReport(records: things, freeBytes: 0, diskBytes: 1_000), now: 40)
        let hasSpace = try plan.enforce(limits, on: 1_000, for: space, isUrgent: isUrgent)
        return (plan.removals.map(\.id), hasSpace)
    }

    @Test func `other programs that fill the disk do not cause the whole cache to be evicted`() throws {
        // A third of the space that they leave is freed, plus headroom so that the next step need not wait.
        let hardLimit = try Self.removed { $0.collects = false }
        #expect(hardLimit.names == ["0", "1", "2", "3", "4"] && hardLimit.hasSpace)
        // The default policies keep the reserved space; one with an unreachable free space target keeps half.
        #expect(try Self.removed { _ in }.names.count == 5)
        #expect(try Self.removed { $0.minimumFree = .bytes(500) }.names.count == 5)
        // This target is reachable and configured by the operator.
        #expect(try Self.removed { $0.minimumFree = .bytes(90) }.names.count == 9)
    }

    @Test func `the default free space target is at most half of the space that other programs leave`() {
        let usual = GCPolicy(freeBytesMin: 200)
        for share in [Int64(198), 202, 398] {
            #expect(usual.within(share, isConfigured: false).freeBytesMin == share / 2)
        }
        #expect(usual.within(202, isConfigured: true) == usual && usual.within(400, isConfigured: false) == usual)
    }

    @Test func `a limit of zero means no limit`() throws {
        for size in [DiskSpace.bytes(0), .percent(0)] {
            var limits = DiskLimits()
            (limits.maximum, limits.minimumFree, limits.reserved) = (size, size, size)
            #expect(limits.policies(on: 1_000) == DiskLimits().policies(on: 1_000))
            #expect(limits.hardLimit(on: 1_000, share: 1_000).bytesMax == nil)
        }
        let thing = CacheUsage(id: "a", kind: "regular", size: 10, created: 0)
        var plan = GCPlan(DiskUsageReport(records: [thing], freeBytes: 0), now: 40)
        #expect(try plan.enforce(DiskLimits(), on: 0, for: 0) && plan.removals.isEmpty)
    }

    @Test func `the reserved space is capped at the maximum cache size`() throws {
        let kept = try Self.removed {
            $0.reserved = .percent(50)
            $0.maximum = .bytes(60)
        }
        #expect(kept.names == ["0", "1", "2", "3"])
    }

    @Test func `reserved space is kept even if other programs fill the disk`() throws {
        let kept = try Self.removed {
            $0.collects = false
            $0.reserved = .bytes(100)
        }
        #expect(kept.names == [] && !kept.hasSpace)
    }

    @Test func `an unsatisfiable request causes no extra evictions unless work has failed on a full disk`() throws {
        let impossible = try Self.removed(for: 500) { $0.collects = false }
        #expect(impossible.names.count == 5 && !impossible.hasSpace)
        let urgent = try Self.removed(for: 500, isUrgent: true) { $0.collects = false }
        #expect(urgent.names.count == 10 && !urgent.hasSpace)
        let possible = try Self.removed(for: 30) { $0.collects = false }
        #expect(possible.names.count == 8 && possible.hasSpace)
    }

    @Test(arguments: [(0, 900, 100, true), (1, 900, 100, false), (0, 901, 200, false), (50, 850, 150, true)])
    func `work is admitted only if the cache size and free space stay within the hard limit`(
        space: Int64, total: Int64, free: Int64, isAdmitted: Bool
    ) {
        let hardLimit = DiskHardLimit(bytesMax: 900, freeBytesMin: 100)
        #expect(hardLimit.admits(space, total: total, free: free) == isAdmitted)
    }

    @Test(arguments: [Int64(0), 10, 800, 5_000])
    func `enforcing the hard limit frees space for the work plus headroom`(space: Int64) {
        let hardLimit = DiskHardLimit(bytesMax: 900, freeBytesMin: 100)
        let policy = hardLimit.policy(for: space)
        #expect(policy.includesAll && policy.keepDuration == 0 && policy.reservedBytes == 0 && policy.bytesMax > 0)
        guard space < 900 else { return }
        #expect(hardLimit.admits(space + 10, total: policy.bytesMax, free: policy.freeBytesMin))
    }
}
