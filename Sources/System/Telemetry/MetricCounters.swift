internal import Synchronization

/// The cumulative counters and histograms of a node that only its Prometheus metrics expose.
package final class MetricCounters: Sendable {
    /// A snapshot of all values.
    package struct Readings: Sendable {
        /// The durations of builds that this node coordinated, excluding clients' capability probes.
        package var succeeded = Histogram()
        package var failed = Histogram()
        /// Failed builds by gRPC status code; the common codes start at 0, so that rates include the first failure.
        package var failures: [String: UInt64] = ["Canceled": 0, "Unknown": 0]
        /// The steps of these builds, by BuildKit's categories.
        package var steps: [String: UInt64] = ["completed": 0, "cached": 0, "total": 0, "warnings": 0]
        /// Steps of these builds that were cache hits, and steps that ran once for several builds.
        package var stepsSavedByCache: UInt64 = 0
        package var stepsSavedByDeduplication: UInt64 = 0
        /// The starts of the processes of these builds' steps, by cause.
        package var stepStarts: [String: UInt64] = [:]
        /// Cache key lookups by result.
        package var localCacheHits: UInt64 = 0
        package var peerCacheHits: UInt64 = 0
        package var cacheMisses: UInt64 = 0
        /// The time that steps waited for a slot on this node.
        package var queueWaits = Histogram()
        /// The durations of garbage collections, and the bytes that they freed.
        package var gcDurations = Histogram()
        package var gcFreedBytes: UInt64 = 0
    }

    private let readings = Mutex(Readings())

    package init() {}

    package var current: Readings { readings.withLock { $0 } }

    package func update(_ change: (inout Readings) -> Void) { readings.withLock { change(&$0) } }
}
