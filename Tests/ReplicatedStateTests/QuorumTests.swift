import ClusterModel
import ReplicatedState
import SeedFixtures
import Testing

@testable import Simulation

/// The writes go to the witnesses only, and no news is passed on, so a reader gets an entry by its quorum or not at all.
@Suite struct QuorumTests {
    private typealias Node = MapCluster.Node

    private static func running(_ count: Int, absent: Set<Int> = [], seed: UInt64 = 1) -> MapCluster {
        let cluster = MapCluster(count, absent: absent, seed: seed)
        cluster.spreadsNews = false
        cluster.run(for: .seconds(15))
        return cluster
    }

    /// Whether a read ends within the limit.
    private static func reads(at node: Node, of cluster: MapCluster, within limit: Duration) -> Bool {
        var hasEnded = false
        cluster.read(["a"], at: node) { hasEnded = true }
        cluster.run(for: limit)
        return hasEnded
    }

    @Test func `the witnesses are the two oldest members and those with the lowest IDs`() {
        let members = (UInt64(1)...9).map { PeerID(rawValue: $0) }
        let chosen = Quorums.witnesses(among: members, bootIDs: [5, 5, 2, 5, 5, 5, 5, 5, 1])
        #expect(chosen.map(\.rawValue) == [9, 3, 1, 2, 4, 5, 6])
        #expect(Quorums.witnesses(among: [members[0]], bootIDs: [1]) == [members[0]])
    }

    @Test(arguments: [10, 100]) func `a write and a read each call the seven witnesses`(size: Int) {
        let cluster = Self.running(size)
        let write = cluster.counts(over: .seconds(1)) { cluster.publish(1, at: cluster.nodes[8], toAll: false) }
        #expect(write == .init(broadcasts: 7, calls: 7))
        #expect(cluster.nodes[9].note(1) == nil)
        #expect(Self.reads(at: cluster.nodes[9], of: cluster, within: .seconds(1)))
        #expect(cluster.nodes[9].note(1) != nil)
        let unchanged = cluster.counts(over: .seconds(1)) { cluster.read(["a"], at: cluster.nodes[9]) }
        #expect(unchanged == .init(calls: 7))
    }

    @Test func `silent members cost nothing, and three silent witnesses one grace period`() {
        let cluster = Self.running(30)
        let node = cluster.nodes[10]
        for silent in cluster.nodes[20...] { silent.side = 1 }
        cluster.publish(1, at: node)
        cluster.run(for: .seconds(1))
        #expect(cluster.decidedWrites.count == 1 && cluster.longestWait < Quorums.gracePeriod)

        for silent in cluster.nodes[..<3] { silent.side = 1 }
        #expect(Self.reads(at: node, of: cluster, within: .milliseconds(300)))
        #expect(cluster.longestWait >= Quorums.gracePeriod)
        #expect(Self.reads(at: node, of: cluster, within: .milliseconds(100)))
    }

    @Test func `a read finds a write that three witnesses have missed, or does not end`() {
        let cluster = Self.running(12)
        let (writer, reader) = (cluster.nodes[10], cluster.nodes[11])
        for node in cluster.nodes[..<3] { node.side = 1 }
        cluster.publish(1, at: writer, toAll: false)
        cluster.run(for: .seconds(1))
        #expect(cluster.decidedWrites.count == 1)
        cluster.crash(writer)
        for node in cluster.nodes[..<7] { node.side = node.number < 3 ? 0 : 1 }
        #expect(!Self.reads(at: reader, of: cluster, within: .seconds(12)))
        cluster.nodes[6].side = 0
        #expect(Self.reads(at: reader, of: cluster, within: .seconds(1)))
        #expect(reader.note(1) != nil)
    }

    @Test(arguments: UInt64(0)..<10) func `no read is stale after the loss of a third of the nodes`(seed: UInt64) {
        let cluster = Self.running(30, seed: seed)
        cluster.publish(1, at: cluster.nodes[29], toAll: false)
        cluster.run(for: .seconds(1))
        // The writer and six of the witnesses are among them.
        let survivor = cluster.below(7)
        for node in cluster.nodes[..<10] + [cluster.nodes[29]] where node.number != survivor { cluster.crash(node) }
        var ended = 0
        let readers = Array(cluster.nodes[20..<29])
        for node in readers[..<4] { cluster.read(["a"], at: node) { ended += 1 } }
        cluster.run(for: .seconds(3))
        // The last witness has not noticed anything yet.
        cluster.detect(at: readers)
        for node in readers[4...] { cluster.read(["a"], at: node) { ended += 1 } }
        cluster.run(for: .seconds(4))
        #expect(ended == readers.count && readers.allSatisfy { $0.note(1) != nil })
    }

    @Test func `no read is stale while a hundred nodes join, of which a writer or a reader knows nothing`() {
        let cluster = Self.running(103, absent: Set(0..<100))
        let (old, new) = (Array(cluster.nodes[100...]), Array(cluster.nodes[..<100]))
        for node in new { cluster.start(node) }
        cluster.detect(at: new)
        cluster.run(for: .seconds(2))
        for (key, writer, reader) in [(UInt16(1), old[2], new[50]), (2, new[60], old[2])] {
            cluster.publish(key, at: writer, toAll: false)
            cluster.run(for: .milliseconds(100))
            #expect(Self.reads(at: reader, of: cluster, within: .seconds(1)))
            #expect(reader.note(key) != nil)
        }
    }

    @Test func `an entry outlives its writer and all its witnesses if they go one after another`() {
        let cluster = Self.running(40)
        cluster.publish(1, at: cluster.nodes[39], toAll: false)
        cluster.run(for: .seconds(1))
        for node in [cluster.nodes[39]] + cluster.nodes[..<15] {
            cluster.crash(node)
            cluster.detect()
            cluster.run(for: .seconds(2))
        }
        #expect(cluster.nodes[15..<22].allSatisfy { $0.note(1) != nil })
    }

    @Test(arguments: [false, true])
    func `a read waits for the only witness that has a write and is not dead`(isReaderNew: Bool) {
        let cluster = Self.running(12, absent: isReaderNew ? [11] : [])
        let (writer, reader) = (cluster.nodes[10], cluster.nodes[11])
        for node in cluster.nodes[..<3] { node.side = 1 }
        cluster.publish(1, at: writer, toAll: false)
        cluster.run(for: .seconds(1))
        for node in cluster.nodes[3..<6] + [writer] { cluster.crash(node) }
        for node in cluster.nodes[..<3] { node.side = 0 }
        if isReaderNew { cluster.start(reader) }
        cluster.detect()
        cluster.nodes[6].side = 1
        // The witnesses remember the former set until they have compared with all of it.
        cluster.run(for: .seconds(15))
        var found: Note?
        cluster.read(["a"], at: reader) { found = reader.note(1) }
        cluster.run(for: .seconds(3))
        cluster.nodes[6].side = 0
        cluster.run(for: .seconds(6))
        #expect(found != nil)

        cluster.run(for: .seconds(10))
        cluster.nodes[6].side = 1
        #expect(Self.reads(at: reader, of: cluster, within: .milliseconds(300)))
    }

    @Test(arguments: [3, 10, 100]) func `one frozen witness costs a grace period right after many joins`(size: Int) {
        let cluster = Self.running(size, absent: Set(0..<size - 2))
        for node in cluster.nodes.dropLast(2).reversed() {
            cluster.start(node)
            cluster.detect()
            cluster.run(for: .milliseconds(200))
        }
        cluster.run(for: .seconds(1))
        cluster.nodes[size - 1].side = 1
        cluster.publish(1, at: cluster.nodes[0], toAll: false)
        #expect(Self.reads(at: cluster.nodes[1], of: cluster, within: .milliseconds(400)))
        #expect(cluster.decidedWrites.count == 1)
    }

    @Test func `a node that was frozen while a member returned does not answer alone`() {
        let cluster = Self.running(3)
        let (writer, reader, returning) = (cluster.nodes[0], cluster.nodes[1], cluster.nodes[2])
        returning.side = 1
        cluster.detect(at: [writer, reader])
        cluster.run(for: .seconds(15))
        (returning.side, reader.side) = (0, 1)
        cluster.detect(at: [writer])
        cluster.publish(1, at: writer, toAll: false)
        cluster.run(for: .seconds(1))
        (writer.side, reader.side, reader.hasResumed) = (1, 0, true)
        #expect(!Self.reads(at: reader, of: cluster, within: .seconds(1)))
        cluster.detect(at: [reader])
        #expect(Self.reads(at: reader, of: cluster, within: .seconds(1)))
        #expect(cluster.decidedWrites.count == 1 && reader.note(1) != nil)
    }

    /// A node that is frozen when the others declare deaths or returns keeps its old member list.
    @Test(arguments: withCommitSeeds(0..<40))
    func `no read is stale while nodes freeze and return`(seed: UInt64) {
        let cluster = Self.running(12, seed: seed)
        var ended = 0
        for key in UInt16(0)..<40 {
            for node in cluster.nodes { node.side = 0 }
            for _ in 0..<3 { cluster.nodes[cluster.below(12)].side = 1 }
            let running = cluster.nodes.filter { $0.side == 0 }
            if cluster.below(4) == 0 { cluster.detect(at: running) }
            cluster.read(["a"], at: running[cluster.below(running.count)]) { ended += 1 }
            cluster.publish(key, at: running[cluster.below(running.count)], toAll: false)
            cluster.run(for: .seconds(1))
        }
        #expect(ended >= 20 && cluster.decidedWrites.count >= 10)
        #expect(cluster.staleReads == 0)
    }

    @Test func `the maps' load on a node at most doubles in a cluster ten times as large`() {
        let reports = [25, 250].map { MapChurnExperiment(ChurnSchedule(nodes: $0, seconds: 120, seed: 1)).run() }
        for report in reports {
            #expect(report.builds > 40 && report.staleReads == 0)
            #expect(report.waitSeconds < 1)
            #expect(report.knownEverywhereSeconds != nil)
        }
        #expect(reports[1].load.messages <= 2 * reports[0].load.messages)
        #expect(reports[1].load.bytes <= 2 * reports[0].load.bytes)
    }
}
