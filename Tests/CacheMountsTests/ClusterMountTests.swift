import Cluster
import ClusterModel
import Coordinator
import Foundation
import Gossip
import Interfaces
import LLB
import OCI
import Snapshots
import Solver
import SwiftProtobuf
import Synchronization
import Testing
import Wire
import Worker

@testable import CacheMounts
@testable import ClusterCache
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Cache mounts between real nodes.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ClusterMountTests {
    @Test func `a mount replicates with its metadata, then incrementally, and du and prune include it`()
        async throws
    {
        try await Self.with(2) { cluster in
            let list = "busybox find . | busybox sort | busybox xargs busybox stat -c '%N %F %a %u %h %y'; cat a"
            let made = try await Self.run(
                """
                echo 1 > a; busybox ln a b; busybox ln -s a s; busybox mkfifo f; echo > .wh.a; busybox mkdir d
                busybox head -c 2000000 /dev/urandom > d/big; busybox cp d/big d/more
                busybox head -c 999999 d/big >> d/more; busybox chown 7 . d; busybox chmod 2555 d; \(list)
                """, at: 0, cluster)
            #expect(try await Self.run(list, at: 1, cluster) == made)
            // An in-place change, which must not affect the snapshot that the file came from.
            let changed = try await Self.run("echo 2 >> b; echo x >> d/big; busybox rm s; \(list)", at: 1, cluster)
            #expect(try await Self.run(list, at: 0, cluster) == changed)
            let node = cluster.nodes[0]
            // Until then, the previous snapshot shares some of its files.
            try await TestCluster.wait("one version is left") { node.stores.snapshots.totals.layers == 2 }
            let (layer, usage) = (try await Self.version(at: node), try await Self.mounts(of: node))
            let pulled = await node.counters().layerBytesPulled
            #expect(pulled < 300_000 && usage.count == 1 && usage[0].size > 9_000_000)
            try await node.cache.removeUsage(usage) { _ in }
            try await TestCluster.wait("the versions are gone") { node.stores.snapshots.totals.layers == 1 }
            #expect(!node.stores.snapshots.contains(layer))
        }
    }

    @Test func `files of failed and cancelled steps are kept, and are visible on another node`()
        async throws
    {
        try await Self.with(2) { cluster in
            try await Self.run("echo > good", at: 0, cluster)
            _ = try? await Self.run("echo > failed; exit 1", at: 0, cluster)
            _ = try? await Self.during("echo > cancelled", at: 0, cluster) { throw CancellationError() }
            let (node, mounts) = (cluster.nodes[1], Self.step("").mounts)
            let root = LayerChain([try node.stores.snapshots.importDirectory(cluster.context)])
            let container = try await node.steps.openContainer(
                ContainerRequest(mounts: mounts.map { .init($0, tree: .none) }), trees: [root, nil],
                context: OperationContext())
            let path = try #require(node.mounts.all.first).directory.path
            #expect(
                try FileManager.default.contentsOfDirectory(atPath: path).sorted() == ["cancelled", "failed", "good"])
            try await container.release()
        }
    }

    @Test(arguments: [Pb_CacheSharingOpt.shared, .private])
    func `concurrent steps keep their disjoint changes, and run once`(sharing: Pb_CacheSharingOpt) async throws {
        try await Self.with(3) { cluster in
            let files = "busybox mkdir d e; for f in d/p e/q r old1 old2; do echo 0 > $f; done"
            try await Self.run(files, at: 2, cluster, sharing: sharing)
            let last = "echo 1 > d/p; echo 1 > one; busybox rm old1"
            let log = try await Self.during("true", then: last, at: 0, cluster, sharing: sharing) {
                // A private step gets a second directory on the same node.
                let script = "echo 2 > e/q; echo 2 > two; busybox rm old2"
                try await Self.run(script, at: sharing == .shared ? 1 : 0, cluster, sharing: sharing)
            }
            #expect(log.isEmpty)
            for node in 0..<3 {
                let seen = try await Self.run("busybox grep -r . *", at: node, cluster, sharing: sharing)
                #expect(seen == "d/p:1\ne/q:2\none:1\nr:0\ntwo:2\n")
            }
        }
    }

    @Test func `finished writes are synchronized even while other steps write to the directory`() async throws {
        try await Self.with(2) { cluster in
            try await Self.run("busybox mkdir d e; echo 0 > d/n; echo 0 > gone", at: 0, cluster)
            let churn = """
                (cd e; while :; do busybox mkdir -p t/u; echo x >> t/u/f; busybox mv t/u t/v; busybox rm -r t; \
                echo x >> log; sleep 0.01; done 2>/dev/null &)
                """
            try await Self.during(churn + "; echo > first", at: 0, cluster) {
                try await Self.during("echo > second", then: "echo late > third", at: 1, cluster) {
                    for round in 0..<6 {
                        let script = "cat d/n; echo \(round + 1) > d/n; busybox rm -f gone"
                        let seen = try await Self.run(script, at: round % 2, cluster)
                        #expect(seen == "\(round)\n")
                    }
                }
            }
            let seen = try await Self.run("cat d/n first second third; [ ! -e gone ]", at: 0, cluster)
            #expect(seen == "6\n\n\nlate\n")
        }
    }

    @Test func `a merge replaces no file under a step that holds a file lock`() async throws {
        try await Self.with(2) { cluster in
            try await Self.run("echo old > f; echo > lock", at: 0, cluster)
            try await Self.run("true", at: 1, cluster)
            let path = try #require(cluster.nodes[1].mounts.all.first).directory.path
            let lock = try FileHandle(forWritingTo: URL(fileURLWithPath: path + "/lock"))
            try await Self.during("true", at: 1, cluster) {
                // Locked on the step's behalf, because busybox may lack flock.
                #expect(flock(lock.fileDescriptor, LOCK_EX) == 0)
                try await Self.run("echo new > f; busybox touch lock", at: 0, cluster)
                let shown = Output()
                async let seen = Self.run("cat f; busybox stat -c %i lock", at: 1, cluster, shown: shown)
                try await TestCluster.wait("the step waits") { shown.text.contains("release its file locks") }
                #expect(try String(contentsOfFile: path + "/f", encoding: .utf8) == "old\n")
                var status = stat()
                #expect(fstat(lock.fileDescriptor, &status) == 0 && flock(lock.fileDescriptor, LOCK_UN) == 0)
                let output = try await seen
                #expect(output == "new\n\(status.st_ino)\n")
            }
        }
    }

    @Test func `initializing a mount from its source on a second node does not undo another node's writes`()
        async throws
    {
        try await Self.with(2) { cluster in
            try FileManager.default.createDirectory(
                atPath: cluster.context + "/etc/d", withIntermediateDirectories: true)
            for name in ["d/a", "b"] {
                try Data("0\n".utf8).write(to: URL(fileURLWithPath: "\(cluster.context)/etc/\(name)"))
            }
            let shown = Output()
            let gated = "echo begun; until [ -e go ]; do sleep 0.02; done"
            async let late = Self.run(gated, at: 1, cluster, from: "/etc", shown: shown)
            try await TestCluster.wait("it runs") { shown.text.contains("begun") }
            try await Self.run("echo 1 > d/a; busybox rm b", at: 0, cluster, from: "/etc")
            let directory = try #require(cluster.nodes[1].mounts.all.first).directory
            try Data("2\n".utf8).write(to: URL(fileURLWithPath: directory.path + "/go"))
            _ = try await late
            #expect(try await Self.run("busybox grep -r . *", at: 1, cluster, from: "/etc") == "d/a:1\ngo:2\n")
        }
    }

    @Test(arguments: [1, 2])
    func `a changed source that is older than the mount's outputs gets a warning`(nodes: Int) async throws {
        try await Self.with(nodes) { cluster in
            var warnings: [Bool] = []
            for (number, age) in [100.0, 100, 0].enumerated() {
                let source = cluster.context + "/etc/source"
                try Data("\(number)".utf8).write(to: URL(fileURLWithPath: source))
                try FileManager.default.setAttributes([.modificationDate: Date() - age], ofItemAtPath: source)
                let output = try await Self.run("busybox cp /etc/source product", at: number % nodes, cluster)
                warnings.append(output.contains("/etc/source differs") && output.contains("id=NAME-$BRANCH"))
            }
            #expect(warnings == [false, true, false])
        }
    }

    /// Builds steps with the mount on the first node, and returns `/out` of the last one.
    ///
    /// The `parallel` steps run first; `filtered` makes the last step ignore the cache.
    private static func build(
        _ parallel: [String], then last: String, filtered: Bool = false, _ cluster: TestCluster
    ) async throws -> String {
        var graph = TestGraph()
        let root = graph.directory()
        let steps = parallel.map { script in graph.add(.with { ($0.inputs, $0.exec) = ([root], step(script)) }) }
        let joined = graph.pass(root, requiring: steps)
        let target = graph.add(.with { ($0.inputs, $0.exec) = ([joined], step(last)) })
        var definition = try graph.definition(for: target)
        if filtered { definition.metadata[target.digest] = .with { $0.ignoreCache = true } }
        let name = UUID().uuidString
        let handle = try await cluster.nodes[0].builds.beginBuild(
            BuildRequest(reference: name, session: cluster.session(name)))
        let bytes = try await handle.readFile(handle.load(definition), path: "/out", range: nil)
        await handle.abandon(reason: "the test is over")
        return String(decoding: bytes, as: UTF8.self)
    }

    @Test func `concurrent steps of one build share one directory`() async throws {
        try await Self.with(3) { cluster in
            let meeting = [("one", "two"), ("two", "one")].map {
                "echo > \($0); until [ -e \($1) ]; do sleep 0.02; done"
            }
            let seen = try await Self.build(meeting, then: "echo * > /out", cluster)
            #expect(seen == "one two\n")
        }
    }

    @Test func `a step that ignores the cache resets the mount before all steps of its build`() async throws {
        try await Self.with(2) { cluster in
            try await Self.run("echo > old", at: 1, cluster)
            #expect(try await Self.build(["echo > new"], then: "echo * > /out", filtered: true, cluster) == "new\n")
        }
    }

    @Test func `a reset on another node does not remove the files of a running step`() async throws {
        try await Self.with(2) { cluster in
            let seen = try await Self.during("echo > old", then: "echo *", at: 0, cluster) {
                try await Self.run("echo > new", at: 1, cluster, withoutCache: "b")
                #expect(try await Self.run("echo *", at: 0, cluster) == "new\n")
            }
            #expect(seen == "old\n")
            #expect(try await Self.run("echo *", at: 1, cluster) == "new\n")
        }
    }

    @Test func `steps on three nodes with a locked mount each see all earlier writes`() async throws {
        try await Self.with(3) { cluster in
            let counts = try await withThrowingTaskGroup(of: String.self) { group in
                for number in 0..<6 {
                    group.addTask {
                        try await Self.run("echo >> n; wc -l < n", at: number % 3, cluster, sharing: .locked)
                    }
                }
                return try await group.reduce(into: [String]()) { $0.append($1) }
            }
            #expect(counts.sorted().joined() == "1\n2\n3\n4\n5\n6\n")
        }
    }

    @Test func `a locked mount stays locked when its arbiter dies`() async throws {
        try await Self.with(3) { cluster in
            try await Self.run("echo > n", at: 0, cluster, sharing: .locked)
            let name = ClusterMounts.name(of: try #require(cluster.nodes[0].mounts.all.first).directory.key)
            let owner = RendezvousHash.owner(of: name, among: cluster.nodes.map(\.selfID))
            let arbiter = try #require(cluster.nodes.firstIndex { $0.selfID == owner })
            let (holder, waiter, shown) = ((arbiter + 1) % 3, (arbiter + 2) % 3, Output())
            let gated = "echo begun; until [ -e go ]; do sleep 0.05; done; echo >> n"
            async let held = Self.run(gated, at: holder, cluster, sharing: .locked, shown: shown)
            try await TestCluster.wait("it has the lock") { shown.text.contains("begun") }
            async let count = Self.run("wc -l < n", at: waiter, cluster, sharing: .locked, shown: shown)
            try await TestCluster.wait("the other one waits") { shown.text.contains("locked") }
            await cluster.nodes[arbiter].peers.links.stop()
            try await TestCluster.wait("the arbiter counts as dead") {
                [holder, waiter].allSatisfy { cluster.nodes[$0].cluster.livePeers.count == 1 }
            }
            let directory = try #require(cluster.nodes[holder].mounts.all.first).directory
            try Data().write(to: URL(fileURLWithPath: directory.path + "/go"))
            #expect(try await (held, count).1 == "2\n")
        }
    }

    @Test func `a mount moves on as each node is drained, and the last node reports it as unreplicated`()
        async throws
    {
        try await Self.with(3) { cluster in
            try await Self.run("echo kept > f", at: 0, cluster)
            let events = Output()
            for node in cluster.nodes {
                try await node.drain(node: nil, within: nil) { if $0.state != .underWay { events.add("\($0.text)\n") } }
                guard node !== cluster.nodes[2] else { break }
                await node.stop(leaving: true)
                try await TestCluster.wait("it has gone") { !cluster.nodes[2].cluster.isLive(node.selfID) }
            }
            #expect(try await Self.run("cat f", at: 2, cluster) == "kept\n")
            #expect(
                events.text.contains("n1 is drained") && events.text.contains("1 cache mount without"), "\(events.text)"
            )
        }
    }

    @Test func `a --no-cache build resets a mount once, and local mounts are never replicated`() async throws {
        let local: (inout NodeConfiguration) -> Void = { if $0.name == "n1" { $0.mounts.local = ["own*"] } }
        try await Self.with(2, change: local) { cluster in
            let seen = [
                try await Self.run("echo > old; echo *", at: 0, cluster),
                try await Self.run("echo > older; echo *", at: 0, cluster),
                try await Self.run("echo > a; echo *", at: 1, cluster, withoutCache: "b"),
                try await Self.run("echo *", at: 0, cluster),
                try await Self.run("echo > b; echo *", at: 0, cluster, withoutCache: "b"),
                try await Self.run("echo > x; echo *", at: 1, cluster, id: "/own1"),
                try await Self.run("echo > y; echo *", at: 0, cluster, id: "/own1"),
                try await Self.run("echo *", at: 1, cluster, id: "/own1"),
            ]
            #expect(seen.joined() == "old\nold older\na\na\na b\nx\ny\nx\n")
        }
    }

    @Test(arguments: ["f", ".peerbuild-mount-index"])
    func `a corrupt cache mount snapshot is rebuilt`(file: String) async throws {
        try await Self.with(2) { cluster in
            try await Self.run("echo right > f", at: 0, cluster)
            let layer = try await Self.version(at: cluster.nodes[0])
            let path = try #require(try cluster.nodes[0].stores.snapshots.storedPath(of: file, in: layer))
            let damaged = try FileHandle(forWritingTo: URL(fileURLWithPath: path))
            try damaged.write(contentsOf: Data("wrong".utf8))
            #expect(try await Self.run("cat f", at: 1, cluster) == "right\n")
        }
    }

    @Test func `a step runs on the node of a mount that is too large to replicate`() async throws {
        try await Self.with(3, change: { $0.mounts.bytesMax = 1_000 }) { cluster in
            try await Self.run("busybox head -c 2000 /dev/zero > big", at: 2, cluster)
            #expect(try await Self.build([], then: "echo * > /out", cluster) == "big\n")
        }
    }

    @Test func `a single node takes no snapshot, and keeps the files of a failed step`() async throws {
        try await Self.with(1) { cluster in
            try await Self.run("echo > a", at: 0, cluster)
            _ = try? await Self.run("echo > b; exit 1", at: 0, cluster)
            #expect(try await Self.run("echo *", at: 0, cluster) == "a b\n")
            #expect(cluster.nodes[0].stores.snapshots.totals.layers == 1)
        }
    }

    @Test func `an idle node fetches warm replicas, which survive their holder`() async throws {
        try await Self.with(2, change: { $0.mounts.warmReplicaDelay = .zero }) { cluster in
            for script in ["busybox head -c 9999 /dev/urandom > a", "echo > b"] {
                try await Self.run(script, at: 0, cluster)
                let layer = try await Self.version(at: cluster.nodes[0])
                try await TestCluster.wait("the spare is there") {
                    cluster.nodes[1].mounts.snapshotLayers.values.contains(layer)
                }
            }
            try await cluster.nodes[0].cache.removeUsage(Self.mounts(of: cluster.nodes[0])) { _ in }
            let shown = Output()
            try await Self.run("echo *", at: 1, cluster, shown: shown)
            #expect(shown.text.hasSuffix("a b\n") && !shown.text.contains("merging"))
        }
    }

    @Test func `a mount message survives a round trip, and no truncation decodes to the same message`() throws {
        var status = MountStatus(generation: MountGeneration().reset(by: 7, unixMilliseconds: 8))
        status.failure = .init(reason: "too large", isPermanent: true)
        (status.hasUnfinishedFiles, status.conflictingCommands) = (true, [1, .max])
        status.partialPaths = [[97, 47, 98]]
        status.listing = MountListing(
            active: [PeerID(rawValue: 1)], idle: [PeerID(rawValue: 2)], version: status.version)
        let snapshot = TrackedMount.Snapshot(
            layer: LayerDescriptor(id: .of([2]), bytes: 3), vector: status.vector, isLocked: true)
        for message: MountMessage in [
            .find(status.generation, nil, lists: false),
            .find(status.generation, HolderState(number: 4, idle: nil), lists: true),
            .find(status.generation, HolderState(number: 5, idle: status.version), lists: false),
            .status(status), .open(generation: 7, beyond: status.vector), .snapshot(nil),
            .snapshot(snapshot), .verify(.of([6])),
            .replicate(id: "/c", scope: try #require(CacheScope("a/b")), bytes: 9, isUrgent: true),
            .done(refusal: "no"), .working,
        ] {
            let bytes = try message.encoded(about: Digest.of([1]).hex)
            let matches = (0...bytes.count).filter {
                (try? MountMessage.decode(Array(bytes[..<$0])))?.message == message
            }
            #expect(matches == [bytes.count])
        }
    }
}
