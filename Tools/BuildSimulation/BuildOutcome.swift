/// What came of simulated builds: of one run, or of several in sum.
package struct BuildOutcome: Hashable, Sendable {
    /// Builds that ended with a result.
    package var images = 0
    /// The error of each build that ended with one.
    package var failures: [String] = []
    /// Steps and image pulls that began.
    package var executions = 0
    /// Those of them whose key had begun before.
    package var repeats = 0
    /// Steps that were given back from a queue.
    package var moves = 0
    /// Bytes of layers that went from node to node.
    package var bytesMoved: Int64 = 0
    /// Layers that went from full disks.
    package var layersCollected = 0
    /// The time of all steps in queues.
    package var waitSeconds = 0.0
    /// Drains that ended.
    package var drains = 0
    /// The time of all builds from their arrival to their end.
    package var buildSeconds = 0.0
    /// Small builds that ended, and their time.
    package var smallBuilds = 0
    package var smallSeconds = 0.0
    /// The time of the slowest small build.
    package var smallSecondsMax = 0.0
    /// The time until the last build ended.
    package var seconds = 0.0
    /// No schedule takes less: the longest chain, or all work over the slots while their nodes are there.
    package var boundSeconds = 0.0
    /// Each begins with the name of its invariant and a colon.
    package var violations: [String] = []

    /// Nothing has run.
    package init() {}

    /// The time as a multiple of the lower bound.
    package var ratio: Double { boundSeconds > 0 ? seconds / boundSeconds : 1 }

    /// Adds the figures of another run.
    package mutating func add(_ other: BuildOutcome) {
        let counts = [
            \Self.images, \.drains, \.smallBuilds, \.executions, \.repeats, \.moves, \.layersCollected,
        ]
        for count in counts { self[keyPath: count] += other[keyPath: count] }
        for time in [\Self.waitSeconds, \.buildSeconds, \.smallSeconds, \.seconds, \.boundSeconds] {
            self[keyPath: time] += other[keyPath: time]
        }
        bytesMoved += other.bytesMoved
        smallSecondsMax = max(smallSecondsMax, other.smallSecondsMax)
        failures += other.failures
        violations += other.violations
    }
}
