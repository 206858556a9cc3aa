import Interfaces
import SeedFixtures
import Testing

@testable import GarbageCollection

/// Simulates days of builds on a small disk, from a seed.
///
/// Each step starts after the usage tracker and the plan have run, and writes at most what the hard limit keeps free.
/// Other programs fill and free part of the disk at random.
private struct SimulatedDisk {
    static let capacity: Int64 = 1_000_000_000
    static let stepBytesMax: Int64 = 90_000_000
    static let othersMax: Int64 = 250_000_000
    private static let second: Int64 = 1_000_000_000

    var limits = DiskLimits()
    private(set) var removed: [String] = []
    private(set) var steps = 0
    /// The violated invariants; a test macro for each check would dominate the run time.
    private(set) var violations: [String] = []
    private var random: Seeded
    private var things: [CacheUsage] = []
    private var others: Int64 = 0
    private var now: Int64 = 0
    private var gauge = DiskUsageTracker()

    init(seed: UInt64) { random = Seeded(state: seed) }

    private var total: Int64 { things.reduce(0) { $0 + $1.size } }
    private var free: Int64 { Self.capacity - others - total }

    /// Runs a few stacked steps, possibly on an earlier build's result; all of it is in use until the end.
    mutating func build() throws {
        var tip = Bool.random(using: &random) ? things.indices.randomElement(using: &random) : nil
        var used: Set<String> = []
        for _ in 0..<Int.random(in: 1...3, using: &random) {
            if let tip { used.formUnion(use(from: tip)) }
            now += Int64.random(in: 11...2_000, using: &random) * Self.second
            others = Int64.random(in: 0...Self.othersMax, using: &random)
            try evictIfNeeded()
            let size = Int64.random(in: 1...Self.stepBytesMax, using: &random)
            if free < size { violations.append("step \(steps) found \(free) bytes free and writes \(size)") }
            steps += 1
            var thing = CacheUsage(id: "\(steps)", kind: kind, size: size, created: now)
            thing.lastUsed = now
            thing.isInUse = true
            // Indices change when an entry is evicted.
            thing.parents = used.max { (Int($0) ?? 0) < (Int($1) ?? 0) }.map { [$0] } ?? []
            things.append(thing)
            used.insert(thing.id)
            tip = things.count - 1
        }
        for index in things.indices { things[index].isInUse = false }
    }

    private var kind: String { steps.isMultiple(of: 5) ? "exec.cachemount" : "regular" }

    /// Marks an entry and its ancestors as in use, and returns their ids.
    private mutating func use(from index: Int) -> Set<String> {
        var names: Set<String> = []
        var next: Int? = index
        while let place = next {
            things[place].isInUse = true
            things[place].lastUsed = now
            names.insert(things[place].id)
            next = things[place].parents.first.flatMap { parent in things.firstIndex { $0.id == parent } }
        }
        return names
    }

    private mutating func evictIfNeeded() throws {
        let own = gauge.total(whenFree: free) ?? total
        let hardLimit = limits.hardLimit(on: Self.capacity, share: own + free)
        gauge.recordActivity()
        guard gauge.needsGC(for: 0, free: free, below: hardLimit, now: now) || gauge.isDue(at: now) else {
            return
        }
        let report = DiskUsageReport(records: things, freeBytes: free, diskBytes: Self.capacity)
        var plan = GCPlan(report, now: now)
        let hasSpace = try plan.enforce(limits, on: Self.capacity, for: 0)
        for thing in plan.removals {
            things.removeAll { $0.id == thing.id }
            let hasChild = things.contains { $0.parents == [thing.id] }
            if thing.isInUse || hasChild { violations.append("\(thing.id) went though it was needed") }
        }
        removed += plan.removals.map(\.id)
        if plan.total != total || plan.free != free { violations.append("the plan counts otherwise") }
        gauge.record(total: plan.total(whenFree: free), free: free)
        gauge.collected(since: now, at: now, hasSpace: hasSpace)
        if let bytesMax = hardLimit.bytesMax, total > bytesMax, hasSpace {
            violations.append("\(total) bytes are too many")
        }
    }
}

/// SplitMix64.
private struct Seeded: RandomNumberGenerator {
    var state: UInt64

    mutating func next() -> UInt64 {
        state &+= 0x9E37_79B9_7F4A_7C15
        var mixed = (state ^ (state >> 30)) &* 0xBF58_476D_1CE4_E5B9
        mixed = (mixed ^ (mixed >> 27)) &* 0x94D0_49BB_1331_11EB
        return mixed ^ (mixed >> 31)
    }
}

struct DiskSimulationTests {
    private static func run(_ seed: UInt64, _ change: (inout DiskLimits) -> Void = { _ in }) throws -> SimulatedDisk {
        var disk = SimulatedDisk(seed: seed)
        change(&disk.limits)
        for _ in 0..<30 { try disk.build() }
        #expect(disk.violations == [])
        return disk
    }

    @Test(arguments: withCommitSeeds(0..<6))
    func `no step finds the disk full, and nothing in use is evicted`(seed: UInt64) throws {
        #expect(try !Self.run(seed).removed.isEmpty)
        _ = try Self.run(seed) { $0.maximum = .percent(50) }
    }

    @Test(arguments: UInt64(0)..<2)
    func `the hard limit alone keeps the disk from filling`(seed: UInt64) throws {
        #expect(try !Self.run(seed) { $0.collects = false }.removed.isEmpty)
    }

    @Test func `the same seed gives the same outcome`() throws {
        #expect(try Self.run(7).removed == Self.run(7).removed)
    }
}
