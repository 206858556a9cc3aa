internal import ClusterModel

/// The builds of a cluster, and the replacement of 2 % of its nodes every minute.
///
/// Nodes are numbered in the order of their start. Node 0 is the seed of the others, and is never replaced.
package struct ChurnSchedule: Sendable {
    package enum Kind: Sendable { case plain, cacheMount, newScope, saved, noCache }

    /// What happens in one second; the builds come first.
    package struct Second: Sendable {
        package var builds: [(kind: Kind, coordinator: Int)] = []
        /// The hosts of the old nodes go down without notice, and the new ones start empty.
        package var replacements: [(old: Int, new: Int)] = []
    }

    private static let replacedPercentPerMinute = 2
    /// By default, each node coordinates a build that is neither saved nor `--no-cache` this often.
    private static let buildIntervalMinutes = 5
    /// The whole cluster has one saved build and one with `--no-cache` this often.
    private static let writeIntervalSeconds = 5

    package let nodes: Int
    package let seed: UInt64
    package let seconds: [Second]
    /// The number of nodes that are replaced.
    package let replaced: Int

    /// `buildsPerMinute` counts the plain builds, those with a cache mount and the first of new scopes, a third each.
    package init(nodes: Int, seconds length: Int, buildsPerMinute: Int? = nil, seed: UInt64) {
        let replaced = nodes * length * Self.replacedPercentPerMinute / 100 / 60
        let builds = (buildsPerMinute ?? nodes / Self.buildIntervalMinutes) * length / 60
        var (random, live) = (SplitMix64(seed: SplitMix64.mix(seed)), Array(0..<nodes))
        seconds = (0..<length).map { time in
            /// Those of `total` events, at equal distances from second 0, that happen now.
            func due(_ total: Int) -> Range<Int> {
                (time * total + length - 1) / length..<((time + 1) * total + length - 1) / length
            }
            var kinds = due(builds).map { [Kind.plain, .cacheMount, .newScope][$0 % 3] }
            if time % Self.writeIntervalSeconds == 0 { kinds += [.saved, .noCache] }
            var second = Second(builds: kinds.map { ($0, live[Int(random.next() % UInt64(nodes))]) })
            for number in due(replaced) {
                let place = 1 + Int(random.next() % UInt64(nodes - 1))
                second.replacements.append((live[place], nodes + number))
                live[place] = nodes + number
            }
            return second
        }
        (self.nodes, self.seed, self.replaced) = (nodes, seed, replaced)
    }

    /// Divides what all nodes have sent during the schedule by the nodes and the seconds.
    package func load(messages: Int, bytes: Int) -> NodeLoad {
        let divisor = Double(nodes * seconds.count)
        return NodeLoad(messages: Double(messages) / divisor, bytes: Double(bytes) / divisor)
    }
}
