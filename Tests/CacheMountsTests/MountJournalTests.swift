import ClusterCache
import ClusterModel
import Foundation
import OCI
import Snapshots
import Testing
import Transfer
import Worker

@testable import CacheMounts
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Small steps on a cache mount, whose writes stay in a journal until a snapshot is needed.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct MountJournalTests {
    private typealias Mounts = ClusterMountTests

    /// Runs a step at the first node, and returns the mount once the step's writes are recorded.
    @discardableResult
    private func write(_ script: String, _ cluster: TestCluster) async throws -> TrackedMount {
        try await Mounts.run(script, at: 0, cluster)
        let mount = try #require(cluster.nodes[0].mounts.all.first)
        try await TestCluster.wait("the writes are recorded") {
            let state = mount.state
            return state.journal?.ended == state.ended
        }
        return mount
    }

    @Test func `small steps scan only their changes and store no layer until a peer asks`() async throws {
        try await Mounts.with(2) { cluster in
            let mount = try await write(
                "busybox mkdir d; for f in $(busybox seq 200); do echo $f > d/$f; done", cluster)
            await cluster.nodes[0].mounts.save(mount)
            let first = mount.state.snapshot
            for script in ["echo a > a", "echo b >> d/7", "busybox rm d/8"] { try await write(script, cluster) }
            let scanned = mount.state.journal?.entries.map(\.scan.manifest.entries.count)
            #expect(scanned == [2, 3, 2] && mount.state.snapshot == first)
            let seen = try await Mounts.run("cat a d/7 d/9; [ ! -e d/8 ]", at: 1, cluster)
            #expect(seen == "a\n7\nb\n9\n" && mount.state.journal?.entries.isEmpty == true)
            let staging = cluster.nodes[0].stores.snapshots.root + "/staging"
            try await TestCluster.wait("the journal's files are gone") {
                (try? FileManager.default.contentsOfDirectory(atPath: staging)) == []
            }
        }
    }

    @Test func `a peer gets the writes of a failed step, and none of the step that runs after it`() async throws {
        try await Mounts.with(2) { cluster in
            try await write("echo 0 > f", cluster)
            _ = try? await Mounts.run("echo 1 > f; exit 1", at: 0, cluster)
            try await write("echo 1 > g", cluster)
            try await Mounts.during("echo 2 > f; echo 2 > h; busybox rm g", at: 0, cluster) {
                let seen = try await Mounts.run("busybox grep . *", at: 1, cluster)
                #expect(seen == "f:1\ng:1\n")
            }
            #expect(try await Mounts.run("busybox grep . *", at: 1, cluster) == "f:2\nh:2\n")
        }
    }

    @Test func `each step in a journal keeps its own time, and the last writer of a cache entry wins`() async throws {
        try await Mounts.with(2) { cluster in
            let (early, late) = ("0/" + Digest.of([1]).hex, "0/" + Digest.of([2]).hex)
            let mount = try await write("busybox mkdir 0; echo 0 > \(early); echo 0 > \(late)", cluster)
            // The second step starts before the peer's step ends, so that it merges nothing.
            let (shown, gate) = (Mounts.Output(), "echo begun; until [ -e .go ]; do sleep 0.02; done")
            async let other = Mounts.run(
                "echo peer > \(early); echo peer > \(late); " + gate, at: 1, cluster, shown: shown)
            try await TestCluster.wait("the peer's step runs") { shown.text.contains("begun") }
            try await write("echo first > \(early)", cluster)
            let later = Mounts.Output()
            async let second = Mounts.run("echo second > \(late); " + gate, at: 0, cluster, shown: later)
            try await TestCluster.wait("the second step runs") { later.text.contains("begun") }
            let peer = try #require(cluster.nodes[1].mounts.all.first)
            try Data().write(to: URL(fileURLWithPath: peer.directory.path + "/.go"))
            _ = try await other
            try await TestCluster.wait("the clock advances") {
                Date().timeIntervalSince1970 * 1e3 > Double(peer.state.written + 2)
            }
            try Data().write(to: URL(fileURLWithPath: mount.directory.path + "/.go"))
            _ = try await second
            try await TestCluster.wait("both are in the journal") { mount.state.journal?.entries.count == 2 }
            #expect(try await Mounts.run("cat \(early) \(late)", at: 1, cluster) == "peer\nsecond\n")
        }
    }

    @Test func `a journal gives the same snapshot as a scan of the whole directory`() async throws {
        try await Mounts.with(2) { cluster in
            let mount = try await write("busybox mkdir -p m/n x; echo 1 > m/n/f; echo 2 > x/g; echo 3 > p", cluster)
            let mounts = cluster.nodes[0].mounts
            await mounts.save(mount)
            let rounds = [
                ["busybox ln m/n/f k; busybox ln -s p s; busybox mkfifo q", "echo 4 > p; busybox chmod 700 . x"],
                // The first name of a linked file changes, and then is deleted.
                ["busybox mv m a"], ["echo 5 >> k"], ["busybox rm -r a"],
                ["busybox mv x y; busybox mv p x", "busybox mv y p", "echo 6 > t", "busybox rm t s"],
                ["busybox cp -p x r; echo 7 > x; busybox touch -r r x; busybox chown 7 k", "true"],
            ]
            for scripts in rounds {
                for script in scripts { try await write(script, cluster) }
                #expect(mount.state.journal?.entries.count == scripts.count)
                try await mount.withExclusiveAccess { await mounts.snapshotter.flushJournal(of: mount) }
                let layer = try #require(mount.state.snapshot).layer.id
                let stored = try cluster.nodes[0].stores.snapshots.manifest(of: layer).entries
                let whole = try DirectoryScan(of: mount.directory.path, known: FileDigests(), isStopped: { false })
                let isEqual = stored.filter { $0.path != MountReplica.indexName } == whole.manifest.entries
                let isDamaged = await mounts.snapshotter.isDamaged(layer)
                #expect(isEqual && !isDamaged && !mount.state.hasUnsavedWrites, "\(scripts)")
            }
        }
    }

    @Test func `writes that exceed a journal, or whose journal is lost, reach the snapshot`() async throws {
        try await Mounts.with(2) { cluster in
            let mount = try await write("echo 1 > a", cluster)
            try await write("echo 2 > b", cluster)
            try await write("busybox dd if=/dev/zero of=c bs=1 count=1 seek=\(MountJournal.bytesMax)", cluster)
            #expect(!mount.state.hasUnsavedWrites)
            try await write("echo 3 > c", cluster)
            // What a restarted node would find.
            let mounts = cluster.nodes[0].mounts
            #expect(TrackedMount(found: mount.directory, layers: mounts.layers).state.hasUnsavedWrites)
            mounts.dropJournals()
            #expect(try await Mounts.run("cat a b c", at: 1, cluster) == "1\n2\n3\n")
        }
    }
}
