import Testing

@testable import GarbageCollection

struct DiskGaugeTests {
    private static let ceiling = DiskCeiling(bytesMax: 900, freeBytesMin: 100)

    private static func gauge(total: Int64, free: Int64) -> DiskGauge {
        var gauge = DiskGauge()
        gauge.note(total: total, free: free)
        return gauge
    }

    @Test func `new layers count when other programs free more space than they take`() {
        var gauge = DiskGauge()
        gauge.note(layerBytes: 10)
        gauge.note(layerBytes: 30)
        gauge.beginAccount()
        gauge.note(layerBytes: 35)
        gauge.note(layerBytes: 5)
        gauge.note(total: 100, free: 1_000)
        gauge.note(layerBytes: 45)
        #expect([5_000, 990, 900].map(gauge.total) == [145, 145, 200])
    }

    @Test func `what the disk has lost since the account counts as the node's own`() {
        let gauge = Self.gauge(total: 600, free: 1_000)
        #expect(!gauge.needsCollection(for: 0, free: 700, below: Self.ceiling, now: 0))
        #expect(gauge.needsCollection(for: 1, free: 700, below: Self.ceiling, now: 0))
        #expect(gauge.needsCollection(for: 0, free: 699, below: Self.ceiling, now: 0))
        // What others have freed is no room for this node's cache.
        #expect(gauge.needsCollection(for: 301, free: 5_000, below: Self.ceiling, now: 0))
    }

    @Test func `before the first account work waits for one only if the disk is full`() {
        let gauge = DiskGauge()
        #expect(!gauge.needsCollection(for: 100, free: 200, below: Self.ceiling, now: 0))
        #expect(gauge.needsCollection(for: 101, free: 200, below: Self.ceiling, now: 0))
        #expect(gauge.total(whenFree: 0) == nil)
    }

    @Test func `a collection that made too little room is repeated ever later, until there is work again`() {
        var gauge = Self.gauge(total: 950, free: 50)
        var now: Int64 = 5
        func pause(at now: Int64) -> Int64? {
            [DiskGauge.backoffMin, 2 * DiskGauge.backoffMin, 4 * DiskGauge.backoffMin].first { pause in
                gauge.needsCollection(for: 0, free: 50, below: Self.ceiling, now: now + pause)
                    && !gauge.needsCollection(for: 0, free: 50, below: Self.ceiling, now: now + pause - 1)
            }
        }
        for factor in [Int64(1), 2, 4] {
            gauge.collected(since: now, at: now, hasRoom: false)
            #expect(pause(at: now) == factor * DiskGauge.backoffMin)
            now += factor * DiskGauge.backoffMin
        }
        gauge.noteWork()
        #expect(pause(at: now - 4 * DiskGauge.backoffMin) == DiskGauge.backoffMin)
        for _ in 0..<20 { gauge.collected(since: now, at: now, hasRoom: false) }
        #expect(gauge.needsCollection(for: 0, free: 50, below: Self.ceiling, now: now + DiskGauge.backoffMax))
        gauge.collected(since: now, at: now, hasRoom: true)
        #expect(gauge.needsCollection(for: 0, free: 50, below: Self.ceiling, now: now))
    }

    @Test func `a store that takes long to read is read more rarely`() {
        var gauge = DiskGauge()
        gauge.collected(since: 0, at: DiskGauge.period, hasRoom: true)
        gauge.noteWork()
        #expect(!gauge.isDue(at: 20 * DiskGauge.period))
        #expect(gauge.isDue(at: 21 * DiskGauge.period))
    }

    @Test func `policies are followed a minute after the last time if there was work, else after an hour`() {
        var gauge = DiskGauge()
        #expect(gauge.isDue(at: 0))
        gauge.collected(since: 0, at: 0, hasRoom: true)
        #expect(!gauge.isDue(at: DiskGauge.period))
        #expect(gauge.isDue(at: DiskGauge.idlePeriod))
        gauge.noteWork()
        #expect(!gauge.isDue(at: DiskGauge.period - 1))
        #expect(gauge.isDue(at: DiskGauge.period))
    }
}
