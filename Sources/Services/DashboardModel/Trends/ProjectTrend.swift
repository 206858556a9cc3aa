package import Interfaces

/// The course of a project's builds: what its charts show, and where they jump.
package struct ProjectTrend: Sendable {
    package enum Measure: String, Sendable, CaseIterable {
        case time, size

        package func value(of build: BuildMeasurements) -> Int64 { self == .time ? build.time : build.imageBytes }

        package func value(of step: BuildSummary.Step) -> Int64 { self == .time ? step.time : step.bytes }

        /// Build times vary by themselves, and sizes hardly do.
        fileprivate func isJump(from before: Double, to after: Double) -> Bool {
            after - before >= (self == .time ? max(1_000, before * 0.3) : max(100_000, before * 0.05))
        }
    }

    /// One bar of the charts.
    package struct Period: Sendable {
        package let start: Int64
        package let totals: BuildTotals
        /// The successful build with the median value; none if no build has a value.
        package let medians: [Measure: BuildMeasurements]
    }

    /// The build with which a measure has risen, and stayed higher on average.
    package struct Jump: Sendable, Hashable {
        package let measure: Measure
        package let before: BuildMeasurements
        package let after: BuildMeasurements
    }

    package static let periodsMax: Int = 90
    /// The most jumps of each measure.
    private static let jumpsMax: Int = 3
    /// The fewest builds on each side of a jump that are compared, where the project has them.
    private static let windowMin: Int = 5

    /// One for each build, or equal parts of the time from the first build to the last.
    package let periods: [Period]
    /// Newest first.
    package let jumps: [Jump]

    /// `builds` are ordered by their start.
    package init(_ builds: [BuildMeasurements]) {
        periods = Self.divided(builds).map { start, some in
            var medians: [Measure: BuildMeasurements] = [:]
            for measure in Measure.allCases {
                let values: [Int64] = Self.measured(some, measure).map(measure.value).sorted()
                guard !values.isEmpty else { continue }
                let median: Int64 = values[values.count / 2]
                medians[measure] = some.first { $0.status == .completed && measure.value(of: $0) == median }
            }
            return Period(start: start, totals: BuildTotals(some), medians: medians)
        }
        jumps = Measure.allCases.flatMap { Self.jumps(in: Self.measured(builds[...], $0), $0) }.sorted {
            $0.after.start > $1.after.start
        }
    }

    private static func divided(_ builds: [BuildMeasurements]) -> [(Int64, ArraySlice<BuildMeasurements>)] {
        guard builds.count > periodsMax else { return builds.indices.map { (builds[$0].start, builds[$0...$0]) } }
        let length: Int64 = (builds[builds.count - 1].start - builds[0].start) / Int64(periodsMax) + 1
        var rest: ArraySlice<BuildMeasurements> = builds[...]
        return (0..<Int64(periodsMax)).map { number in
            let start: Int64 = builds[0].start + number * length
            let some: ArraySlice<BuildMeasurements> = rest.prefix { $0.start < start + length }
            rest = rest.dropFirst(some.count)
            return (start, some)
        }
    }

    private static func measured(_ builds: ArraySlice<BuildMeasurements>, _ measure: Measure) -> [BuildMeasurements] {
        builds.filter { $0.status == .completed && measure.value(of: $0) > 0 }
    }

    /// Compares the means of two periods before each build with those of two periods from it on.
    private static func jumps(in all: [BuildMeasurements], _ measure: Measure) -> [Jump] {
        // A project's first build has had no cache.
        let builds: [BuildMeasurements] = measure == .time && all.count > 2 ? Array(all.dropFirst()) : all
        let values: [Double] = builds.map { Double(measure.value(of: $0)) }
        let window: Int = max(windowMin, 2 * values.count / periodsMax)
        var sums: [Double] = [0]
        for value in values { sums.append(sums[sums.count - 1] + value) }
        var candidates: [(index: Int, score: Double)] = []
        for index in values.indices.dropFirst() where measure.isJump(from: values[index - 1], to: values[index]) {
            let (left, right): (Int, Int) = (min(window, index), min(window, values.count - index))
            let before: Double = (sums[index] - sums[index - left]) / Double(left)
            let after: Double = (sums[index + right] - sums[index]) / Double(right)
            guard measure.isJump(from: before, to: after), measure.isJump(from: before, to: values[index]) else {
                continue
            }
            // A mean of few builds says less.
            candidates.append((index, (after - before) * (Double(left * right) / Double(left + right)).squareRoot()))
        }
        var chosen: [Int] = []
        for (index, _) in candidates.sorted(by: { $0.score > $1.score }) where chosen.count < jumpsMax {
            // In a long window, each outlier beside a jump has nearly its score.
            if chosen.allSatisfy({ abs($0 - index) > window - windowMin }) { chosen.append(index) }
        }
        return chosen.map { Jump(measure: measure, before: builds[$0 - 1], after: builds[$0]) }
    }
}
