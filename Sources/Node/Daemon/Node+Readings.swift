internal import ClusterCache
internal import Execution
internal import Files
internal import GarbageCollection
internal import Interfaces
internal import Synchronization
package import Telemetry

/// The numbers of a node that its metrics show and its client API does not.
extension Node {
    /// Whether the node has seeds, has met no other node yet, and is within its seed timeout.
    package var isJoining: Bool { joinDeadline.withLock { $0.map { .now < $0 } ?? false } }

    /// Counts since the start.
    package var meters: MetricCounters { executing.counters.meters }

    /// Counts since the start: corrupt items by kind, results revoked because of them, and bytes read by the scrub.
    package var integrityCounts: (found: [String: UInt64], revoked: UInt64, scrubbedBytes: UInt64) {
        let counts = executing.integrity.counts
        let found = StoreIntegrity.Kind.allCases.map { ($0.rawValue, counts.found[$0, default: 0]) }
        return (Dictionary(uniqueKeysWithValues: found), counts.revoked, counts.scrubbedBytes)
    }

    /// Spans that wait for the collector; nil without one.
    package var spans: SpanQueue? { settings.process.spans }

    /// Bytes of the file system of the root directory, and the size of the cache above which something is removed.
    package var diskSizes: (free: Int64, total: Int64, limit: Int64)? {
        guard let (free, total) = FileSystem.space(at: settings.root) else { return nil }
        let ceiling = settings.disk.hardLimit(on: total, share: total).bytesMax ?? total
        let policies = settings.disk.policies(on: total).filter { $0.filters.isEmpty && $0.keepDuration == 0 }.map(
            \.bytesMax
        ).filter { $0 > 0 }
        return (free, total, min(ceiling, policies.min() ?? total))
    }
}
