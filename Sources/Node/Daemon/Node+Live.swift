internal import CacheMap
internal import CacheRecords
internal import Cluster
internal import ClusterCache
internal import Coordinator
package import Dashboard
package import DashboardModel
internal import Execution
internal import Files
internal import Interfaces
internal import OCI
internal import Snapshots
internal import Worker

/// The node as the live page shows it.
extension Node: LiveSource {
    /// Its share of the live page.
    package var live: LiveNode { server.live }

    package var stories: [BuildStory] { builds.stories }

    package var pulls: RecentPulls { executing.counters.pulls }

    package func sight() async -> NodeSnapshot {
        var sight = NodeSnapshot()
        sight.disk = FileSystem.space(at: root.path)
        sight.cacheBytes = Int64(clamping: root.stores.snapshots.totals.bytes)
        sight.drain = door.refusal == nil ? nil : server.drains.own.lastProgress
        sight.warnings = await peers.cluster.warnings
        if let lack = executing.fitness.lack { sight.warnings.insert("gets no steps: \(lack)", at: 0) }
        return sight
    }
}

extension PeerParts {
    /// Creates the node's share of the live page.
    func liveNode(_ stores: NodeStores, _ jobs: TaskRegistry) -> LiveNode {
        let costs = StepCosts {
            (try? stores.records.cost(of: CacheKey($0))) ?? 0
        } holders: { [digests] keys in
            await digests.holders(of: keys.map { CacheKey($0) })
        }
        return LiveNode(root: stores.root, costs: costs, dialer: cluster, jobs: jobs)
    }
}
