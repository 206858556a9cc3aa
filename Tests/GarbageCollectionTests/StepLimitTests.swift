import GarbageCollection
import Interfaces
import Testing

struct StepLimitTests {
    @Test(arguments: [20, 40, 60, 80, 100] as [Int64], [25, 50, 75, 100] as [Int64])
    func `half of the cache is kept while a step writes up to the default limit`(
        usable: Int64, filled: Int64
    ) throws {
        let (limits, disk, unit) = (DiskLimits(), Int64(100_000_000_000), Int64(100_000_000))
        let share = disk / 100 * usable
        func collected(_ count: Int64, written: Int64) throws -> Int64 {
            let records = (0..<count).map { CacheUsage(id: "\($0)", kind: "regular", size: unit, created: 0) }
            let report = DiskUsageReport(records: records, freeBytes: share - count * unit - written, diskBytes: disk)
            var plan = GCPlan(report, now: 0)
            _ = try plan.enforce(limits, on: disk, for: 0)
            return plan.total / unit
        }
        let before = try collected(share / unit * filled / 100, written: 0)
        let limit = try #require(limits.stepLimit(on: disk, share: share, free: share - before * unit))
        #expect(try collected(before, written: limit.bytes) * 2 >= before && !limit.isReducedByFullDisk)
    }

    @Test(arguments: [(1_000, 800), (600, 400), (200, 300)] as [(Int64, Int64)])
    func `a step may write the free space that garbage collection does not keep`(free: Int64, limit: Int64) {
        #expect(DiskLimits().stepLimit(on: 1_000, share: 1_000, free: free)?.bytes == limit)
    }

    @Test func `a configured step disk limit is fixed, and the default one shrinks on a full disk`() {
        var limits = DiskLimits()
        #expect(limits.stepLimit(on: 1_000, share: 100) == StepDiskLimit(bytes: 30, isReducedByFullDisk: true))
        limits.step = .percent(50)
        #expect(limits.stepLimit(on: 1_000, share: 100) == StepDiskLimit(bytes: 500))
        limits.step = .bytes(0)
        #expect(limits.stepLimit(on: 1_000, share: 100) == nil)
    }
}
