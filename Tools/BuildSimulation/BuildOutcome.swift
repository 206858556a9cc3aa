/// The results of one simulation run, or the sum of several.
package struct BuildOutcome: Hashable, Sendable {
    /// The number of successful builds.
    package var images = 0
    /// The error of each failed build.
    package var failures: [String] = []
    /// The number of steps and image pulls that started.
    package var executions = 0
    /// The executions whose key had started before.
    package var repeats = 0
    /// The starts of steps with cache mounts, and those of them that had started before in the same build.
    package var mountSteps = 0
    package var repeatedMountSteps = 0
    /// The number of steps that were requeued.
    package var moves = 0
    /// The bytes of layers transferred between nodes.
    package var bytesMoved: Int64 = 0
    /// The number of layers that GC evicted.
    package var layersCollected = 0
    /// The total time that steps spent in queues.
    package var waitSeconds = 0.0
    /// The number of drains that ended.
    package var drains = 0
    /// The total time of all builds, from arrival to end.
    package var buildSeconds = 0.0
    /// The number of small builds that ended, and their total time.
    package var smallBuilds = 0
    package var smallSeconds = 0.0
    /// The time of the slowest small build.
    package var smallSecondsMax = 0.0
    /// The time until the last build ended.
    package var seconds = 0.0
    /// The lower bound for any schedule: the longest critical path, or all work divided by the available slots.
    package var boundSeconds = 0.0
    /// The steps of the measured builds of a `MixedWorkload` that were killed for lack of memory.
    package var oomKills = 0
    /// The time that the steps of those of its measured builds take that succeeded, each alone on a node.
    var usefulSeconds = 0.0
    /// Each violation starts with the name of its invariant and a colon.
    package var violations: [String] = []

    package init() {}

    /// The time as a multiple of the lower bound.
    package var ratio: Double { boundSeconds > 0 ? seconds / boundSeconds : 1 }

    /// The seconds of steps of successful builds that the cluster completes per second.
    package var throughput: Double { seconds > 0 ? usefulSeconds / seconds : 0 }

    /// Adds the results of another run.
    package mutating func add(_ other: BuildOutcome) {
        let counts = [
            \Self.images, \.drains, \.smallBuilds, \.executions, \.repeats, \.moves, \.layersCollected, \.oomKills,
            \.mountSteps, \.repeatedMountSteps,
        ]
        for count in counts { self[keyPath: count] += other[keyPath: count] }
        for time in [\Self.waitSeconds, \.buildSeconds, \.smallSeconds, \.seconds, \.boundSeconds, \.usefulSeconds] {
            self[keyPath: time] += other[keyPath: time]
        }
        bytesMoved += other.bytesMoved
        smallSecondsMax = max(smallSecondsMax, other.smallSecondsMax)
        failures += other.failures
        violations += other.violations
    }
}
