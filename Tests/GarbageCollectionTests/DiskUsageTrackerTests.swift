import Testing

@testable import GarbageCollection

struct DiskUsageTrackerTests {
    private static let hardLimit = DiskHardLimit(bytesMax: 900, freeBytesMin: 100)

    private static func gauge(total: Int64, free: Int64) -> DiskUsageTracker {
        var gauge = DiskUsageTracker()
        gauge.record(total: total, free: free)
        return gauge
    }

    @Test func `the usage estimate includes new layers even if other programs free more space`() {
        var gauge = DiskUsageTracker()
        gauge.record(layerBytes: 10)
        gauge.record(layerBytes: 30)
        gauge.beginScan()
        gauge.record(layerBytes: 35)
        gauge.record(layerBytes: 5)
        gauge.record(total: 100, free: 1_000)
        gauge.record(layerBytes: 45)
        #expect([5_000, 990, 900].map(gauge.total) == [145, 145, 200])
    }

    @Test func `free space lost since the last scan counts as the node's own usage`() {
        let gauge = Self.gauge(total: 600, free: 1_000)
        #expect(!gauge.needsGC(for: 0, free: 700, below: Self.hardLimit, now: 0))
        #expect(gauge.needsGC(for: 1, free: 700, below: Self.hardLimit, now: 0))
        #expect(gauge.needsGC(for: 0, free: 699, below: Self.hardLimit, now: 0))
        // Space that other programs have freed does not raise this node's cache limit.
        #expect(gauge.needsGC(for: 301, free: 5_000, below: Self.hardLimit, now: 0))
    }

    @Test func `entries that are being evicted count as free, up to half of the hard limit`() {
        var gauge = Self.gauge(total: 100, free: 100)
        func largestAdmitted() -> Int64? {
            (0...100).last { !gauge.needsGC(for: $0, free: 100, below: Self.hardLimit, now: 0) }
        }
        gauge.beginEviction(of: 20)
        #expect(largestAdmitted() == 20)
        gauge.beginEviction(of: 500)
        #expect(largestAdmitted() == 50)
        // The eviction has freed nothing.
        gauge.record(total: 100, free: 100)
        #expect(largestAdmitted() == 0)
        // The maximum size of the cache has no such allowance.
        gauge.record(total: 900, free: 100)
        gauge.beginEviction(of: 500)
        #expect(largestAdmitted() == 0)
    }

    @Test func `before the first scan, work waits for garbage collection only if the disk is full`() {
        let gauge = DiskUsageTracker()
        #expect(!gauge.needsGC(for: 100, free: 200, below: Self.hardLimit, now: 0))
        #expect(gauge.needsGC(for: 101, free: 200, below: Self.hardLimit, now: 0))
        #expect(gauge.total(whenFree: 0) == nil)
    }

    @Test func `a GC run that frees too little is retried with a backoff that new work resets`() {
        var gauge = Self.gauge(total: 950, free: 50)
        var now: Int64 = 5
        func pause(at now: Int64) -> Int64? {
            [DiskUsageTracker.backoffMin, 2 * DiskUsageTracker.backoffMin, 4 * DiskUsageTracker.backoffMin].first {
                pause in
                gauge.needsGC(for: 0, free: 50, below: Self.hardLimit, now: now + pause)
                    && !gauge.needsGC(for: 0, free: 50, below: Self.hardLimit, now: now + pause - 1)
            }
        }
        for factor in [Int64(1), 2, 4] {
            gauge.collected(since: now, at: now, hasSpace: false)
            #expect(pause(at: now) == factor * DiskUsageTracker.backoffMin)
            now += factor * DiskUsageTracker.backoffMin
        }
        gauge.recordActivity()
        #expect(pause(at: now - 4 * DiskUsageTracker.backoffMin) == DiskUsageTracker.backoffMin)
        for _ in 0..<20 { gauge.collected(since: now, at: now, hasSpace: false) }
        #expect(gauge.needsGC(for: 0, free: 50, below: Self.hardLimit, now: now + DiskUsageTracker.backoffMax))
        gauge.collected(since: now, at: now, hasSpace: true)
        #expect(gauge.needsGC(for: 0, free: 50, below: Self.hardLimit, now: now))
    }

    /// Returns a tracker after a run that planned to leave `plannedFree` bytes, during which work started.
    private static func gauge(afterPlanning plannedFree: Int64, hasSpace: Bool = true) -> DiskUsageTracker {
        var gauge = DiskUsageTracker()
        gauge.beginScan()
        gauge.recordActivity()
        gauge.record(plannedFree: plannedFree)
        gauge.collected(since: 0, at: 0, hasSpace: hasSpace)
        return gauge
    }

    @Test(arguments: [(Int64(900), Int64(175)), (200, 175), (150, 125)])
    func `an early run starts a quarter of the way to the hard limit`(plannedFree: Int64, threshold: Int64) {
        let gauge = Self.gauge(afterPlanning: plannedFree)
        #expect(!gauge.needsEarlyGC(free: threshold + 1, target: 200, above: Self.hardLimit, now: 0))
        #expect(gauge.needsEarlyGC(free: threshold, target: 200, above: Self.hardLimit, now: 0))
    }

    @Test func `no early run starts without a target above the hard limit, without work, or during a backoff`() {
        var gauge = Self.gauge(afterPlanning: 200)
        for target in [Int64(0), 100] {
            #expect(!gauge.needsEarlyGC(free: 0, target: target, above: Self.hardLimit, now: 0))
        }
        gauge.beginScan()
        #expect(!gauge.needsEarlyGC(free: 0, target: 200, above: Self.hardLimit, now: 0))
        gauge = Self.gauge(afterPlanning: 200, hasSpace: false)
        let runs = [DiskUsageTracker.backoffMin - 1, DiskUsageTracker.backoffMin].map {
            gauge.needsEarlyGC(free: 0, target: 200, above: Self.hardLimit, now: $0)
        }
        #expect(runs == [false, true])
    }

    @Test func `work that starts during a run is followed by another run a minute later`() {
        #expect(Self.gauge(afterPlanning: 200).isDue(at: DiskUsageTracker.activeInterval))
    }

    @Test func `a store that takes long to scan is scanned less often`() {
        var gauge = DiskUsageTracker()
        gauge.collected(since: 0, at: DiskUsageTracker.activeInterval, hasSpace: true)
        gauge.recordActivity()
        #expect(!gauge.isDue(at: 20 * DiskUsageTracker.activeInterval))
        #expect(gauge.isDue(at: 21 * DiskUsageTracker.activeInterval))
    }

    @Test func `policies are applied a minute after the last run if there was work, otherwise hourly`() {
        var gauge = DiskUsageTracker()
        #expect(gauge.isDue(at: 0))
        gauge.beginScan()
        gauge.collected(since: 0, at: 0, hasSpace: true)
        #expect(!gauge.isDue(at: DiskUsageTracker.activeInterval))
        #expect(gauge.isDue(at: DiskUsageTracker.idleInterval))
        gauge.recordActivity()
        #expect(!gauge.isDue(at: DiskUsageTracker.activeInterval - 1))
        #expect(gauge.isDue(at: DiskUsageTracker.activeInterval))
    }
}
