internal import CacheMap
internal import Gossip

// Runs the membership and the cache map on a schedule.
extension ChurnSchedule {
    /// The keys that a step adds to the cache map of a node, and its run time in seconds.
    package typealias Addition = (node: Int, keys: Int, cost: Double)

    /// The keys of each node that is there from the start.
    private static let initialKeys = 1_000

    /// Returns the load of the membership alone.
    package func gossipLoad() throws -> NodeLoad {
        var cluster = ClusterSimulation(seed: seed)
        cluster.keepsObservations = false
        try cluster.startFormed(nodes)
        for second in seconds {
            cluster.run(for: .seconds(1))
            for (old, _) in second.replacements {
                cluster.crash(old, isHostDown: true)
                _ = try cluster.start(seeds: [0])
            }
        }
        return load(of: cluster)
    }

    /// Returns the load of the membership and the cache map, which share datagrams; `additions` are listed by second.
    package func gossipLoad(with additions: [[Addition]]) throws -> NodeLoad {
        guard var simulation = CacheMapSimulation(seed: seed, configuration: .init(), digest: .init()) else {
            preconditionFailure("the simulation's hash key is invalid")
        }
        try simulation.startFormed(nodes, keysPerNode: Self.initialKeys)
        var next = nodes * Self.initialKeys
        for (second, additions) in zip(seconds, additions) {
            for (node, keys, cost) in additions {
                simulation.add(Array(next..<next + keys), at: node, cost: cost)
                next += keys
                simulation.run(for: .seconds(1) / additions.count)
            }
            if additions.isEmpty { simulation.run(for: .seconds(1)) }
            for (old, _) in second.replacements {
                simulation.crash(old, isHostDown: true)
                try simulation.start(holding: [], clusterSize: nodes)
            }
        }
        return load(of: simulation.cluster) + load(messages: simulation.streamMessages, bytes: simulation.streamBytes)
    }

    private func load(of cluster: ClusterSimulation) -> NodeLoad {
        // Each exchange of member tables has a token, a request and a reply.
        load(
            messages: cluster.nodes.reduce(2 * Int(cluster.tokens)) { $0 + $1.datagramsSent },
            bytes: cluster.nodes.reduce(0) { $0 + $1.wireBytes })
    }
}
