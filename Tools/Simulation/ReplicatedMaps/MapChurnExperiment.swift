internal import ClusterModel
internal import ReplicatedState

/// Measures the replicated maps on a `ChurnSchedule`.
///
/// Every build reads the invalidations, which is all that a plain build and the first of a new scope do with the maps. A
/// `--no-cache` build then writes one, and a saved build reads and writes the saved images. A build with a cache mount
/// does the same with its holders, which both its coordinator and its executor read.
package struct MapChurnExperiment: Sendable {
    /// The traffic is that of the maps alone, without the framing of links.
    package struct Report: Sendable {
        package var builds = 0
        /// The average, and that of the node with the most traffic, which is a witness.
        package var load = NodeLoad.zero, busiest = NodeLoad.zero
        /// The longest time until all live nodes had an invalidation; nil if one is still unknown somewhere.
        package var knownEverywhereSeconds: Double?
        /// The longest time for which one read or write has waited.
        package var waitSeconds = 0.0
        /// The reads that had their quorum, but lacked an entry whose write had its own before they began.
        package var staleReads = 0
    }

    /// The entries of ten steps, of an image with ten layers, and of a mount that five projects use on a node.
    private static let invalidationBytes = 500, savedImageBytes = 1_500, holderBytes = 150
    /// A node notices a change of the members after up to this time.
    private static let detectionSeconds = 4
    private static let settlingSeconds = 15

    private let schedule: ChurnSchedule

    package init(_ schedule: ChurnSchedule) { self.schedule = schedule }

    package func run() -> Report {
        // New nodes have IDs anywhere among the others.
        var random = SplitMix64(seed: ~schedule.seed)
        let numbers = (0..<schedule.nodes + schedule.replaced).map { (random.next(), $0) }.sorted { $0 < $1 }.map(\.1)
        let cluster = MapCluster(numbers.count, absent: Set(numbers[schedule.nodes...]), seed: schedule.seed)
        let nodes = numbers.map { cluster.nodes[$0] }
        (cluster.runsAntiEntropy, cluster.spreadsNews) = (true, false)
        cluster.run(for: .seconds(Self.settlingSeconds))
        for node in cluster.nodes { (node.messages, node.bytes) = (0, 0) }

        var (report, key, slowest) = (Report(), UInt16(0), Duration.zero)
        var spreading: [(key: UInt16, since: Duration)] = []
        let settling = Array(repeating: ChurnSchedule.Second(), count: Self.settlingSeconds)
        for (time, second) in (schedule.seconds + settling).enumerated() {
            for (kind, coordinator) in second.builds {
                let node = nodes[coordinator]
                cluster.read(["a"], at: node) {
                    report.builds += 1
                    if kind == .noCache {
                        key += 1
                        cluster.publish(key, at: node, padding: Self.invalidationBytes)
                        spreading.append((key, cluster.elapsed))
                    } else if kind == .saved || kind == .cacheMount {
                        if kind == .cacheMount { cluster.read(["a", "b"], at: node) {} }
                        cluster.read(["a", "b"], at: node) {
                            key += 1
                            cluster.publish(
                                key, in: "b", at: node, toAll: false,
                                padding: kind == .saved ? Self.savedImageBytes : Self.holderBytes)
                        }
                    }
                }
            }
            for _ in 0..<10 {
                cluster.run(for: .milliseconds(100))
                spreading.removeAll { key, since in
                    slowest = max(slowest, cluster.elapsed - since)
                    return cluster.nodes.allSatisfy { !$0.isUp || $0.note(key) != nil }
                }
            }
            for (old, new) in second.replacements {
                cluster.crash(nodes[old])
                cluster.start(nodes[new])
                cluster.detect(at: [nodes[new]])
            }
            cluster.detect(at: cluster.nodes.filter { ($0.number + time) % Self.detectionSeconds == 0 })
            if time == schedule.seconds.count - 1 { (report.load, report.busiest) = loads(of: nodes) }
        }

        report.knownEverywhereSeconds = spreading.isEmpty ? slowest.inSeconds : nil
        (report.waitSeconds, report.staleReads) = (cluster.longestWait.inSeconds, cluster.staleReads)
        return report
    }

    /// Each message was counted at both ends, so each gets half.
    private func loads(of nodes: [MapCluster.Node]) -> (average: NodeLoad, busiest: NodeLoad) {
        let (messages, bytes) = (nodes.map { $0.messages / 2 }, nodes.map { $0.bytes / 2 })
        return (
            schedule.load(messages: messages.reduce(0, +), bytes: bytes.reduce(0, +)),
            schedule.load(messages: (messages.max() ?? 0) * schedule.nodes, bytes: (bytes.max() ?? 0) * schedule.nodes)
        )
    }
}
