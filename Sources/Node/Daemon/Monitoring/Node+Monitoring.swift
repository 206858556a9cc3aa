internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Coordinator
package import Dashboard
package import DashboardModel
internal import Execution
internal import Files
internal import GarbageCollection
internal import Interfaces
internal import Snapshots
internal import Synchronization
package import Telemetry
internal import Worker

/// Values for the node's metrics and health probes.
extension Node {
    /// Whether the node has seeds, has not reached another node yet, and is within its seed timeout.
    package var isJoining: Bool { joinDeadline.withLock { $0.map { .now < $0 } ?? false } }

    /// The counters since startup.
    package var meters: MetricCounters { executing.counters.meters }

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

    /// The URL of this node's HTTP port, such as `http://127.0.0.1:7980`, or nil if it is off.
    ///
    /// For a wildcard address, the URL has the host that peers use.
    package var dashboardURL: String? {
        guard var address = settings.process.httpAddress else { return nil }
        if address.host == "0.0.0.0" || address.host == "::" { address.host = peers.address.host }
        return "\(settings.process.httpHasTLS ? "https" : "http")://\(address)"
    }
}

extension Node: DashboardSource {
    /// The node's dashboard service.
    package var dashboard: DashboardService { server.dashboard }

    package var timelines: [BuildTimeline] { builds.timelines }

    package var pulls: RecentPulls { executing.counters.pulls }

    /// Free space is rounded to this, so that a busy disk does not change the line constantly.
    private static let freeSpaceStep: Int64 = 1 << 20
    private static let shownWarningsMax = 8

    package func healthLine() async -> ItemLine {
        var line = ItemLine("n")
        let disk = FileSystem.space(at: root.path)
        line.add("free", number: disk.map { $0.free / Self.freeSpaceStep * Self.freeSpaceStep })
        line.add("disk", number: disk?.total)
        line.add("cache", number: Int64(clamping: root.stores.snapshots.totals.bytes))
        line.add("drain", admissionGate.refusal == nil ? nil : server.drains.own.lastProgress)
        var warnings = await peers.cluster.warnings
        if let lack = executing.health.missing { warnings.insert("cannot run steps: \(lack)", at: 0) }
        line.add("warnings", texts: Array(warnings.prefix(Self.shownWarningsMax)))
        return line
    }
}
