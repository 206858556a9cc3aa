import ClusterModel
import DashboardModel
import Interfaces
import SeedFixtures
import Testing

@Suite struct TrendTests {
    private static let day = BuildMeasurements.millisecondsPerDay

    private static func builds(_ count: Int, _ change: (Int, inout BuildMeasurements) -> Void) -> [BuildMeasurements] {
        (0..<count).map { index in
            var build = BuildMeasurements()
            (build.row, build.start) = (Int64(index), Int64(index) * 90 * day / Int64(count))
            change(index, &build)
            return build
        }
    }

    @Test(arguments: withCommitSeeds(1...40))
    func `a lasting rise is found at its build, and noise is no jump`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        let count = Int.random(in: 20...4_000, using: &random)
        let (slower, larger) = (Int.random(in: 3..<count, using: &random), Int.random(in: 1..<count, using: &random))
        let builds = Self.builds(count) { index, build in
            build.time = (index == 0 ? 10 : index < slower ? 1 : 2) * .random(in: 54_000...66_000, using: &random)
            build.imageBytes = (index < larger ? 100_000_000 : 400_000_000) + .random(in: 0...900_000, using: &random)
            build.misses = 1
        }
        let trend = ProjectTrend(builds)
        #expect(trend.jumps.filter { $0.measure == .time }.map(\.after) == [builds[slower]])
        #expect(trend.jumps.filter { $0.measure == .size }.map(\.before) == [builds[larger - 1]])
        #expect(trend.periods.count == min(count, 90))
        #expect(trend.periods.reduce(0) { $0 + $1.totals.misses } == count)
    }

    @Test func `failed builds and those without an image are in no median and no jump`() {
        let builds = Self.builds(180) { index, build in
            build.status = index.isMultiple(of: 2) ? .completed : .failed
            build.time = build.status == .failed ? 900_000 : 5_000
            build.imageBytes = index.isMultiple(of: 4) ? 1_000_000_000 : 0
        }
        let trend = ProjectTrend(builds)
        #expect(trend.jumps.isEmpty)
        #expect(Set(trend.periods.compactMap { $0.medians[.time]?.time }) == [5_000])
        #expect(Set(trend.periods.compactMap { $0.medians[.size]?.imageBytes }) == [1_000_000_000])
    }

    @Test func `rises in consecutive builds of a small project are all found`() {
        let sizes: [Int64] = [10, 10, 50, 200, 200]
        let trend = ProjectTrend(Self.builds(5) { $1.imageBytes = sizes[$0] * 1_000_000 })
        #expect(trend.jumps.map(\.after.row) == [3, 2])
    }

    @Test(arguments: withCommitSeeds(1...20))
    func `the peak of a day is the most slots at any of its moments`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        let hour = Self.day / 24
        let builds = Self.builds(60) { _, build in
            build.start = .random(in: 0..<100, using: &random) * hour + 1
            build.time = .random(in: 1...5, using: &random) * hour
            build.slotTime = .random(in: 0...4, using: &random) * build.time
        }
        var expected: [Int64: Int] = [:]
        for moment in (0..<110).flatMap({ [Int64($0) * hour, Int64($0) * hour + 1] }) {
            let slots = builds.filter { ($0.start..<$0.start + $0.time).contains(moment) }.map { $0.slotTime / $0.time }
            let (day, sum) = (moment - moment % Self.day, Int(slots.reduce(0, +)))
            if sum > expected[day, default: 0] { expected[day] = sum }
        }
        #expect(SlotDemand.peaks(of: builds) == expected)
    }
}
