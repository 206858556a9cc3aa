internal import Gossip
internal import OCI
internal import Cluster

/// The steps and slots of the whole cluster, from the load records that gossip has delivered; nobody is asked.
package struct ClusterLoad: Hashable, Sendable {
    /// The load of one platform, or of all.
    package struct Counts: Hashable, Sendable {
        /// Steps that wait for a slot or for a node.
        package var queued = 0
        package var running = 0
        /// Slots of the nodes that take new steps.
        package var slots = 0

        package init() {}
    }

    /// By `os/architecture`: the native platform of the node that has a step, or that an unplaced step needs.
    package private(set) var platforms: [String: Counts] = [:]

    /// The sum over all platforms.
    package var total: Counts {
        platforms.values.reduce(into: Counts()) { total, counts in
            total.queued += counts.queued
            total.running += counts.running
            total.slots += counts.slots
        }
    }

    init(members: [Member]) {
        for member in members where member.isUp {
            let load = member.load
            let native = member.platforms.dropFirst(Int(load.platform)).first.flatMap { Platform($0) } ?? .host
            let name = "\(native.os)/\(native.architecture)"
            var counts = platforms[name] ?? Counts()
            counts.queued += Int(load.queued)
            counts.running += Int(load.running)
            if member.takesWork, load.fault == nil { counts.slots += member.slots }
            platforms[name] = counts
            guard !load.unplaced.isEmpty else { continue }
            for (architecture, count) in load.unplaced.counts {
                platforms["linux/" + architecture, default: Counts()].queued += count
            }
        }
    }
}

extension Node {
    /// The load of the cluster as this node sees it.
    package func clusterLoad() async -> ClusterLoad { ClusterLoad(members: await peers.cluster.allMembers) }
}
