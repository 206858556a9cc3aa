internal import ClusterModel
internal import GoFormats
internal import ReplicatedState

/// Measures the replicated maps of a cluster whose nodes are replaced all the time while it builds.
///
/// Every build reads the invalidations, which is all that a plain build, one with a cache mount and the first of a new
/// scope do with the maps. A `--no-cache` build then writes one, and a saved build reads and writes the saved images.
package struct MapChurnExperiment: Sendable {
    /// The traffic is that of the maps alone, sent and received, without the framing of links.
    package struct Report: Sendable {
        package var builds = 0
        /// Per node and second.
        package var messages = 0.0, bytes = 0.0
        /// Per second at the node with the most, which is a witness.
        package var busiestMessages = 0.0, busiestBytes = 0.0
        /// The longest time until all live nodes had an invalidation; nil if one is still unknown somewhere.
        package var knownEverywhereSeconds: Double?
        /// The longest time for which one read or write has waited.
        package var waitSeconds = 0.0
        /// The reads that had their quorum, but lacked an entry whose write had its own before they began.
        package var staleReads = 0

        package var json: String {
            JSONValue([
                "builds": builds, "messagesPerNodeAndSecond": messages, "bytesPerNodeAndSecond": bytes,
                "busiestMessagesPerSecond": busiestMessages, "busiestBytesPerSecond": busiestBytes,
                "knownEverywhereSeconds": knownEverywhereSeconds?.json ?? JSONValue.null, "waitSeconds": waitSeconds,
                "staleReads": staleReads,
            ]).text
        }
    }

    private static let replacedPercentPerMinute = 2
    /// Each node coordinates a build that writes nothing this often.
    private static let buildIntervalSeconds = 300
    /// The whole cluster has one saved build and one with `--no-cache` this often.
    private static let writeIntervalSeconds = 5
    /// The entries of ten steps, and the entry of an image with ten layers.
    private static let invalidationBytes = 500, savedImageBytes = 1_500
    /// A node notices a change of the members after up to this time.
    private static let detectionSeconds = 4
    private static let settlingSeconds = 15

    private let nodes: Int
    private let minutes: Int
    private let seed: UInt64

    package init(nodes: Int, minutes: Int, seed: UInt64) {
        (self.nodes, self.minutes, self.seed) = (nodes, minutes, seed)
    }

    package func run() -> Report {
        let (seconds, replaced) = (60 * minutes, nodes * minutes * Self.replacedPercentPerMinute / 100)
        // New nodes have IDs anywhere among the others.
        var random = SplitMix64(seed: ~seed)
        var spares = Array((0..<nodes + replaced).map { (random.next(), $0) }.sorted { $0 < $1 }.map(\.1)[..<replaced])
        let cluster = MapCluster(nodes + replaced, absent: Set(spares), seed: seed)
        (cluster.runsAntiEntropy, cluster.spreadsNews) = (true, false)
        cluster.run(for: .seconds(Self.settlingSeconds))
        for node in cluster.nodes { (node.messages, node.bytes) = (0, 0) }

        var (report, key, slowest) = (Report(), UInt16(0), Duration.zero)
        var spreading: [(key: UInt16, since: Duration)] = []
        for second in 0..<seconds + Self.settlingSeconds {
            /// How many of `total` events, at equal distances, happen in this second.
            func due(_ total: Int) -> Int {
                second < seconds ? (second + 1) * total / seconds - second * total / seconds : 0
            }
            func anyNode() -> MapCluster.Node {
                let live = cluster.nodes.filter(\.isUp)
                return live[cluster.below(live.count)]
            }
            for _ in 0..<due(nodes * seconds / Self.buildIntervalSeconds) {
                cluster.read(["a"], at: anyNode()) { report.builds += 1 }
            }
            for _ in 0..<due(seconds / Self.writeIntervalSeconds) {
                key += 1
                let (refresher, saver) = (anyNode(), anyNode())
                cluster.read(["a"], at: refresher) { [key] in
                    cluster.publish(key, at: refresher, padding: Self.invalidationBytes)
                    spreading.append((key, cluster.elapsed))
                    report.builds += 1
                }
                cluster.read(["a"], at: saver) { [key] in
                    cluster.read(["a", "b"], at: saver) {
                        cluster.publish(key, in: "b", at: saver, toAll: false, padding: Self.savedImageBytes)
                        report.builds += 1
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
            for _ in 0..<due(replaced) {
                cluster.crash(anyNode())
                let new = cluster.nodes[spares.removeLast()]
                cluster.start(new)
                cluster.detect(at: [new])
            }
            cluster.detect(at: cluster.nodes.filter { ($0.number + second) % Self.detectionSeconds == 0 })
        }

        let time = Double(seconds + Self.settlingSeconds)
        let (messages, bytes) = (cluster.nodes.map { Double($0.messages) }, cluster.nodes.map { Double($0.bytes) })
        report.messages = messages.reduce(0, +) / time / Double(nodes)
        report.bytes = bytes.reduce(0, +) / time / Double(nodes)
        (report.busiestMessages, report.busiestBytes) = ((messages.max() ?? 0) / time, (bytes.max() ?? 0) / time)
        report.knownEverywhereSeconds = spreading.isEmpty ? slowest.inSeconds : nil
        (report.waitSeconds, report.staleReads) = (cluster.longestWait.inSeconds, cluster.staleReads)
        return report
    }
}
