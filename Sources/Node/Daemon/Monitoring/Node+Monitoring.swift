internal import CacheMap
internal import CacheRecords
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
internal import OCI
internal import Snapshots
internal import Synchronization
package import Telemetry
internal import Worker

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
        let hardLimit = settings.disk.hardLimit(on: total, share: total).bytesMax ?? total
        let policies = settings.disk.policies(on: total).filter { $0.filters.isEmpty && $0.keepDuration == 0 }.map(
            \.bytesMax
        ).filter { $0 > 0 }
        return (free, total, min(hardLimit, policies.min() ?? total))
    }

    /// Where a browser finds this node's HTTP port, such as `http://127.0.0.1:7980`; nil when the node serves none.
    ///
    /// A port on all interfaces is named with the host that peers use.
    package var dashboardURL: String? {
        guard var address = settings.process.httpAddress else { return nil }
        if address.host == "0.0.0.0" || address.host == "::" { address.host = peers.address.host }
        return "\(settings.process.httpHasTLS ? "https" : "http")://\(address)"
    }
}

/// The node as the live page shows it.
extension Node: DashboardSource {
    /// Its share of the live page.
    package var dashboard: DashboardService { server.dashboard }

    package var timelines: [BuildTimeline] { builds.timelines }

    package var pulls: RecentPulls { executing.counters.pulls }

    package func snapshot() async -> NodeSnapshot {
        var snapshot = NodeSnapshot()
        snapshot.disk = FileSystem.space(at: root.path)
        snapshot.cacheBytes = Int64(clamping: root.stores.snapshots.totals.bytes)
        snapshot.drain = admissionGate.refusal == nil ? nil : server.drains.own.lastProgress
        snapshot.warnings = await peers.cluster.warnings
        if let lack = executing.health.missing { snapshot.warnings.insert("cannot run steps: \(lack)", at: 0) }
        return snapshot
    }
}

extension ClusterComponents {
    /// Creates the node's share of the live page.
    func dashboardService(_ stores: NodeStores, _ jobs: TaskRegistry) -> DashboardService {
        let costs = StepCosts {
            (try? stores.records.cost(of: CacheKey($0))) ?? 0
        } holders: { [digests] keys in
            await digests.holders(of: keys.map { CacheKey($0) })
        }
        return DashboardService(root: stores.root, costs: costs, dialer: cluster, jobs: jobs)
    }
}
