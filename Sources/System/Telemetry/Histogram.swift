/// Counts durations in buckets.
package struct Histogram: Sendable {
    /// The upper bounds of the buckets in seconds, from an imperceptible wait to a one-hour build.
    package static let bounds: [Double] = [0.01, 0.1, 0.5, 1, 2.5, 5, 10, 30, 60, 120, 300, 600, 1_200, 3_600]

    /// The cumulative count for each bound.
    package private(set) var counts = [UInt64](repeating: 0, count: bounds.count)
    /// The total number of durations; `sum` is in seconds.
    package private(set) var count: UInt64 = 0
    package private(set) var sum = 0.0

    package init() {}

    /// Counts one duration.
    package mutating func add(_ duration: Duration) {
        let seconds = duration / .seconds(1)
        for (index, bound) in Self.bounds.enumerated() where seconds <= bound { counts[index] += 1 }
        count += 1
        sum += seconds
    }
}
