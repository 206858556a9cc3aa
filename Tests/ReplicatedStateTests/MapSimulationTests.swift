import ClusterModel
import ReplicatedState
import SeedFixtures
import Testing

@testable import Simulation

/// Only the tests that set `runsAntiEntropy` have periodic comparisons, which would hide a missing prompt one.
@Suite struct MapSimulationTests {
    /// Longer than any retry, and than the time for which a writer calls the members that appear.
    private static let quiet = Duration.seconds(15)

    private static func running(_ count: Int, seed: UInt64 = 1) -> MapCluster {
        let cluster = MapCluster(count, seed: seed)
        cluster.run(for: quiet)
        return cluster
    }

    /// Runs random writes and faults, and returns the notes that some disk has stored.
    private static func runFaults(on cluster: MapCluster) -> [(map: String, note: Note)] {
        var stored: [(map: String, note: Note)] = []
        (cluster.loss, cluster.failedWrites, cluster.runsAntiEntropy) = (15, 10, true)
        for _ in 0..<120 {
            let node = cluster.nodes[cluster.below(cluster.nodes.count)]
            switch cluster.below(10) {
            case 0: cluster.crash(node)
            case 1: node.side = cluster.below(2)
            case 2: node.skewSeconds = cluster.below(7_200) - 3_600
            case 3: cluster.detect(at: [node])
            case 4: cluster.detect()
            case _ where !node.isUp: cluster.start(node)
            default:
                let (map, live) = (MapCluster.maps[cluster.below(2)], node.members)
                let (note, isStored) = cluster.publish(UInt16(cluster.below(20)), in: map, at: node) {
                    [unowned cluster] note, unconfirmed in
                    for peer in live where peer != node.id && !unconfirmed.contains(peer) {
                        let disk = Replica<Note>(file: cluster.nodes[Int(peer.rawValue)].files[map])
                        #expect(disk.table[note.key].map(note.supersedes) == false, "\(peer) has confirmed \(note)")
                    }
                }
                if isStored { stored.append((map, note)) }
            }
            cluster.run(for: .milliseconds(10 * cluster.below(100)))
        }
        (cluster.loss, cluster.failedWrites) = (0, 0)
        for node in cluster.nodes {
            node.side = 0
            if !node.isUp { cluster.start(node) }
        }
        cluster.detect()
        cluster.run(for: .seconds(90))
        return stored
    }

    @Test(arguments: withCommitSeeds(0..<40))
    func `under loss, partitions, restarts and clock skew, no stored entry is lost and all nodes converge`(seed: UInt64)
    {
        let cluster = MapCluster(2 + Int(seed % 8), seed: seed)
        let stored = Self.runFaults(on: cluster)
        #expect(!stored.isEmpty)
        #expect(cluster.hasConverged)
        for (map, note) in stored { #expect(cluster.nodes[0].note(note.key, in: map).map(note.supersedes) == false) }
        #expect(cluster.nodes.allSatisfy { $0.core.isCurrent && $0.finished.isEmpty })
    }

    @Test func `a seed determines the run`() {
        let runs = (0..<2).map { _ in MapCluster(8, seed: 7) }
        for cluster in runs { _ = Self.runFaults(on: cluster) }
        #expect(runs[0].counts == runs[1].counts)
        #expect(runs[0].nodes.map(\.files) == runs[1].nodes.map(\.files))
    }

    @Test func `the calls of 1,000 nodes do not grow with the square of their number`() {
        let (size, cluster) = (1_000, MapCluster(1_000, seed: 1))
        let start = cluster.counts(over: Self.quiet)
        #expect(start == .init(comparisons: 3 * size, calls: 3 * size))
        #expect(cluster.nodes.allSatisfy { $0.core.isCurrent })

        let absent = cluster.nodes[500]
        cluster.crash(absent)
        cluster.detect()
        let writes = cluster.counts(over: Self.quiet) {
            for map in MapCluster.maps { cluster.publish(1, in: map, at: cluster.nodes[0]) }
        }
        #expect(writes == .init(broadcasts: 2 * (size - 2), calls: 2 * (size - 2)))

        let restart = cluster.counts(over: .seconds(3)) {
            cluster.start(absent)
            cluster.detect()
        }
        #expect(cluster.hasConverged)
        #expect(restart.comparisons <= 20)

        let minority = cluster.nodes.filter { $0.number % 200 == 7 }
        for node in minority { node.side = 1 }
        cluster.detect()
        cluster.publish(2, at: minority[0])
        cluster.publish(3, at: cluster.nodes[0])
        cluster.run(for: Self.quiet)
        let heal = cluster.counts(over: .seconds(10)) {
            for node in minority { node.side = 0 }
            cluster.detect()
        }
        #expect(cluster.hasConverged)
        #expect(heal.comparisons <= 4 * size)

        cluster.runsAntiEntropy = true
        let idle = cluster.counts(over: MapReplication.antiEntropyInterval)
        #expect(idle.calls <= size * 11 / 10)
    }

    @Test func `a cluster without entries is silent after its start`() {
        let cluster = Self.running(10)
        cluster.runsAntiEntropy = true
        #expect(cluster.counts(over: .seconds(90)) == .init())
    }

    @Test(arguments: UInt64(0)..<10) func `a frozen node catches up although it notices nothing`(seed: UInt64) {
        let cluster = Self.running(30, seed: seed)
        let frozen = cluster.nodes[1 + cluster.below(29)]
        let others = cluster.nodes.filter { $0 !== frozen }
        frozen.side = 1
        cluster.detect(at: others)
        let note = cluster.publish(1, at: cluster.nodes[0]).note
        cluster.run(for: Self.quiet)
        frozen.side = 0
        cluster.detect(at: others)
        cluster.run(for: .seconds(1))
        #expect(frozen.note(1) == note)
    }

    @Test func `a node that joins unknown to a writer gets the entry when the writer learns of it`() {
        let cluster = Self.running(30)
        let (writer, new) = (cluster.nodes[0], cluster.nodes[15])
        cluster.crash(new)
        cluster.detect()
        cluster.start(new)
        cluster.detect(at: cluster.nodes.filter { $0 !== writer })
        cluster.run(for: .seconds(3))
        let note = cluster.publish(1, at: writer).note
        cluster.run(for: .seconds(3))
        #expect(new.note(1) == nil)
        cluster.detect()
        cluster.run(for: .seconds(1))
        #expect(new.note(1) == note)
    }

    @Test func `a silent member delays no other, and gets what it missed once it responds`() {
        let cluster = Self.running(10)
        let (writer, silent) = (cluster.nodes[0], cluster.nodes[5])
        silent.side = 1
        var unconfirmed: [[PeerID]] = []
        let counts = cluster.counts(over: .seconds(1)) {
            for key in UInt16(0)..<50 { cluster.publish(key, at: writer) { unconfirmed.append($1) } }
        }
        // The first entry, and then all others together.
        #expect(counts.broadcasts == 9 + 8)
        #expect(cluster.nodes.filter { $0.checksums != writer.checksums }.map(\.id) == [silent.id])
        cluster.run(for: .seconds(10))
        #expect(unconfirmed == Array(repeating: [silent.id], count: 50))
        silent.side = 0
        cluster.run(for: .seconds(7))
        #expect(cluster.hasConverged)
    }

    @Test func `a member that stalled only for the writer gets the entry when the stall ends`() {
        let cluster = Self.running(30)
        let (writer, stalled) = (cluster.nodes[0], cluster.nodes[15])
        writer.members.removeAll { $0 == stalled.id }
        let note = cluster.publish(1, at: writer).note
        cluster.run(for: Self.quiet)
        #expect(stalled.note(1) == nil)
        writer.members = stalled.members
        cluster.handle(.stallEnded(stalled.id), at: writer)
        cluster.run(for: .seconds(1))
        #expect(stalled.note(1) == note)
    }

    @Test func `a starting node is current only once it has the entries`() {
        let cluster = Self.running(5)
        let node = cluster.nodes[4]
        cluster.crash(node)
        cluster.detect()
        cluster.publish(1, at: cluster.nodes[0])
        cluster.run(for: Self.quiet)
        cluster.start(node)
        cluster.detect(at: [node])
        for _ in 0..<100 where !node.core.isCurrent { cluster.run(for: .milliseconds(10)) }
        #expect(node.core.isCurrent)
        #expect(node.note(1) != nil)
    }

    @Test func `entries that exceed one message are broadcast and repaired in several`() {
        let cluster = Self.running(3)
        cluster.nodes[2].side = 1
        cluster.detect()
        for key in UInt16(0)..<24 { cluster.publish(key, at: cluster.nodes[key < 12 ? 0 : 2], padding: 100_000) }
        cluster.run(for: Self.quiet)
        #expect(cluster.nodes.map { $0.replicas["a"]?.count } == [12, 12, 12])
        cluster.nodes[2].side = 0
        cluster.detect()
        cluster.run(for: .seconds(5))
        #expect(cluster.nodes.map { $0.replicas["a"]?.count } == [24, 24, 24])
    }

    @Test(arguments: UInt64(0)..<10) func `an expired entry disappears although clocks differ`(seed: UInt64) {
        let cluster = Self.running(20, seed: seed)
        cluster.runsAntiEntropy = true
        for node in cluster.nodes { node.skewSeconds = cluster.below(120) - 60 }
        cluster.publish(1, at: cluster.nodes[0])
        cluster.publish(2, at: cluster.nodes[0], ttl: 30)
        for second in 0..<600 {
            for node in cluster.nodes where node.number % 15 == second % 15 { cluster.removeExpired(at: node) }
            cluster.run(for: .seconds(1))
        }
        #expect(cluster.nodes.allSatisfy { $0.note(1) != nil && $0.note(2) == nil })
    }
}
