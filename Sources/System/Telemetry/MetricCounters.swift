internal import Synchronization

/// The counts of a node since its start that only its metrics show.
package final class MetricCounters: Sendable {
    /// All counts at one moment.
    package struct Readings: Sendable {
        /// Builds that this node led, without the probes of clients.
        package var succeeded = Histogram()
        package var failed = Histogram()
        /// Failed builds by the name of their gRPC code.
        ///
        /// The usual ones are there from the start, so that rates see the first.
        package var failures: [String: UInt64] = ["Canceled": 0, "Unknown": 0]
        /// Steps of these builds by BuildKit's kinds.
        package var steps: [String: UInt64] = ["completed": 0, "cached": 0, "total": 0, "warnings": 0]
        /// Steps of these builds that the cache spared, and those that ran once for several builds.
        package var stepsSavedByCache: UInt64 = 0
        package var stepsSavedByDeduplication: UInt64 = 0
        /// Look-ups of cache keys by their answer.
        package var localCacheHits: UInt64 = 0
        package var peerCacheHits: UInt64 = 0
        package var cacheMisses: UInt64 = 0
        /// Waits of steps for a slot of this node.
        package var queueWaits = Histogram()
        /// Collections of the disk, and the bytes that they freed.
        package var gcDurations = Histogram()
        package var gcFreedBytes: UInt64 = 0
    }

    private let readings = Mutex(Readings())

    /// Begins at zero.
    package init() {}

    /// The counts as they are now.
    package var current: Readings { readings.withLock { $0 } }

    /// Changes counts.
    package func update(_ change: (inout Readings) -> Void) { readings.withLock { change(&$0) } }
}
