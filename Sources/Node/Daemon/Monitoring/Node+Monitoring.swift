internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Files
internal import GarbageCollection
internal import Interfaces
internal import Login
package import Telemetry

/// Values for the node's metrics and health probes.
extension Node {
    /// Whether the node waits for its seeds, or for the revocations that it may have missed.
    package var isJoining: Bool {
        if let revocationGate, !revocationGate.isOpen { return true }
        return membership.isJoining
    }

    /// The file in the root directory whose creation ends the wait for missed revocations.
    package static let resumeFile: String = RevocationGate.resumeFile

    /// The counters since startup.
    package var meters: MetricCounters { status.counters.meters }

    /// The queue of spans for the collector, or nil without a collector.
    package var spans: SpanQueue? { settings.process.spans }

    /// The free and total bytes of the root directory's file system, and the cache size above which GC evicts.
    package var diskSizes: (free: Int64, total: Int64, limit: Int64)? {
        guard let (free, total) = FileSystem.space(at: settings.root) else { return nil }
        let hardLimit = settings.disk.hardLimit(on: total, share: total).bytesMax ?? total
        let policies = settings.disk.policies(on: total).filter { $0.filters.isEmpty && $0.keepDuration == 0 }.map(
            \.bytesMax
        ).filter { $0 > 0 }
        return (free, total, min(hardLimit, policies.min() ?? total))
    }

    /// The URL of this node's HTTP port, or nil if it is off.
    package var httpURL: String? { settings.httpURL(advertising: peers.address) }

    /// Returns the load of the cluster as this node sees it.
    package func clusterLoad(memoryAboveBytes: Int64? = nil) async -> ClusterLoad {
        ClusterLoad(members: await peers.cluster.allMembers, memoryAboveBytes: memoryAboveBytes)
    }
}
