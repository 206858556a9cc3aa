import CacheMap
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
            let path = try Self.directory(at: node)
            #expect(
                try FileManager.default.contentsOfDirectory(atPath: path).sorted() == ["cancelled", "failed", "good"])
            try await container.release()
        }
    }

    @Test(arguments: [Pb_CacheSharingOpt.shared, .private, .locked])
    func `overlapping steps on two nodes run once, each on its own branch`(sharing: Pb_CacheSharingOpt) async throws {
        try await Self.with(2) { cluster in
            try await Self.run("echo 0 > index", at: 0, cluster, sharing: sharing)
            _ = try await Self.version(at: cluster.nodes[0])
            let first = try await Self.during("echo 1 >> index", then: "cat index", at: 0, cluster, sharing: sharing) {
                let second = try await Self.run("echo 2 >> index; cat index", at: 1, cluster, sharing: sharing)
                #expect(second == "0\n2\n")
            }
            #expect(first == "0\n1\n")
            #expect(try await Self.run("cat index", at: 0, cluster, sharing: sharing) == "0\n2\n")
        }
    }

    @Test func `a step on another node never gets a file that a running step has half written`() async throws {
        try await Self.with(2) { cluster in
            try await Self.run("echo > old", at: 0, cluster)
            _ = try await Self.version(at: cluster.nodes[0])
            try await Self.during("echo half > f", then: "echo whole >> f", at: 0, cluster) {
                try await Self.run("echo > neighbour", at: 0, cluster)
                let seen = try await Self.run("echo *", at: 1, cluster)
                #expect(seen == "old\n")
            }
        }
    }

    @Test func `a mount gets its initial content once, and a copy keeps the changes to it`() async throws {
        try await Self.with(2) { cluster in
            for name in ["a", "b"] {
                try Data("0\n".utf8).write(to: URL(fileURLWithPath: "\(cluster.context)/etc/\(name)"))
            }
            try await Self.run("echo 1 > a; busybox rm b", at: 0, cluster, from: "/etc")
            #expect(try await Self.run("busybox grep -H . [ab]", at: 1, cluster, from: "/etc") == "a:1\n")
        }
    }

    /// Builds steps with the mount on the first node, and returns `/out` of the last one.
    ///
    /// The `parallel` steps run first; `filtered` makes the last step ignore the cache.
    private static func build(
        _ parallel: [String], then last: String, filtered: Bool = false, id: String = "/c", _ cluster: TestCluster
    ) async throws -> String {
        var graph = TestGraph()
        let root = graph.directory()
        let steps = parallel.map { script in graph.add(.with { ($0.inputs, $0.exec) = ([root], step(script, id: id)) })
        }
        let joined = graph.pass(root, requiring: steps)
        let target = graph.add(.with { ($0.inputs, $0.exec) = ([joined], step(last, id: id)) })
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

    @Test func `a step that was cached with another mount ID runs again when a later one needs its files`() async throws
    {
        try await Self.with(1) { cluster in
            for id in ["one", "two"] {
                let seen = try await Self.build(["echo > package"], then: "echo * \(id) > /out", id: id, cluster)
                #expect(seen == "package \(id)\n")
            }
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

    @Test func `steps on three nodes with a single-branch mount each see all earlier writes`() async throws {
        try await Self.with(3, change: { $0.mounts.singleBranch = ["/c"] }) { cluster in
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

    @Test(arguments: [false, true])
    func `a step finds the replica of a branch that its writer has evicted`(isSingleBranch: Bool) async throws {
        try await Self.with(3, change: { $0.mounts.singleBranch = isSingleBranch ? ["/c"] : [] }) { cluster in
            @Sendable func writeAndReplicate() async throws {
                try await Self.run("echo >> n", at: 0, cluster)
                // A step with a single-branch mount ends only when there is a replica.
                if !isSingleBranch { await MountReplicator(cluster.nodes[0].mounts).runPass() }
            }
            try await writeAndReplicate()
            // The node with the replica never writes, so it is not among the last two writers.
            let other = cluster.nodes[1].mounts.table.branches.isEmpty ? 1 : 2
            try await Self.run("echo >> n", at: other, cluster)
            try await writeAndReplicate()
            try await cluster.nodes[0].cache.removeUsage(Self.mounts(of: cluster.nodes[0])) { _ in }
            let count = try await Self.run("wc -l < n", at: other, cluster)
            #expect(count == "3\n")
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
            let warning = /peerbuild: warning: .* --local-cache-mount names it\n/
            #expect(seen.joined().replacing(warning, with: "!") == "old\nold older\na\na\na b\nx\n!y\nx\n")
        }
    }

    @Test(arguments: [false, true])
    func `the files before a reset stay gone when the reset is forgotten`(byHorizon: Bool) async throws {
        try await Self.with(2) { cluster in
            try await Self.run("echo > old", at: 0, cluster)
            try await Self.run("echo > new", at: 1, cluster, withoutCache: "b")
            try await cluster.nodes[1].cache.removeUsage(Self.mounts(of: cluster.nodes[1])) { _ in }
            let invalidations = cluster.nodes[0].records.invalidations
            if byHorizon { await invalidations.publish([.horizon(invalidations.nextGeneration(), of: .root)]) }
            try await TestCluster.wait("the reset is forgotten") {
                for node in cluster.nodes { node.mounts.resets.remove(Array(node.mounts.resets.table.entries)) }
                return cluster.nodes.allSatisfy { $0.records.invalidations.table.entries.count == 1 }
            }
            #expect(try await !Self.run("echo > later; echo *", at: 0, cluster).contains("old"))
            #expect(try await Self.run("echo *", at: 1, cluster).contains("later"))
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
            let seen = try await Self.run("cat f", at: 1, cluster)
            #expect(seen == "right\n")
        }
    }

    @Test func `a step runs on the node of a mount that is too large to replicate`() async throws {
        try await Self.with(3, change: { $0.mounts.bytesMax = 1_000 }) { cluster in
            try await Self.run("busybox head -c 2000 /dev/zero > big", at: 2, cluster)
            #expect(try await Self.build([], then: "echo * > /out", cluster) == "big\n")
        }
    }

    @Test func `steps that lock the same mounts in different orders neither deadlock nor meet`() async throws {
        try await Self.with(1) { cluster in
            try await withThrowingTaskGroup(of: String.self) { group in
                for turn in 0..<8 {
                    group.addTask {
                        try await Self.run(
                            "busybox mkdir busy /tmp/busy && busybox rmdir busy /tmp/busy", at: 0, cluster,
                            id: ["a", "b"][turn % 2], sharing: .locked, other: ["b", "a"][turn % 2])
                    }
                }
                for try await output in group { #expect(output == "") }
            }
        }
    }

    @Test func `concurrent steps fill a new shared mount with its initial content once`() async throws {
        try await Self.with(1) { cluster in
            for number in 0..<200 { try Data().write(to: URL(fileURLWithPath: "\(cluster.context)/etc/n\(number)")) }
            try await withThrowingTaskGroup(of: String.self) { group in
                for _ in 0..<4 { group.addTask { try await Self.run("echo n* | wc -w", at: 0, cluster, from: "/etc") } }
                for try await output in group { #expect(output == "200\n") }
            }
            #expect(cluster.nodes[0].mounts.table.branches.count == 1)
        }
    }

    @Test func `a single node takes no snapshot, and keeps the files of a failed step`() async throws {
        try await Self.with(1) { cluster in
            try await Self.run("echo > a", at: 0, cluster)
            _ = try? await Self.run("echo > b; exit 1", at: 0, cluster)
            #expect(try await Self.run("echo *", at: 0, cluster) == "a b\n")
            // The self-test may still have its temporary layer; a snapshot would stay.
            try await TestCluster.wait("one layer is left") { cluster.nodes[0].stores.snapshots.totals.layers == 1 }
        }
    }

    @Test func `an idle node fetches warm replicas, which survive their holder`() async throws {
        try await Self.with(2, change: { $0.mounts.replicaDelay = .zero }) { cluster in
            for script in ["busybox head -c 9999 /dev/urandom > a", "echo > b"] {
                try await Self.run(script, at: 0, cluster)
                let layer = try await Self.version(at: cluster.nodes[0])
                try await TestCluster.wait("the spare is there") {
                    cluster.nodes[1].mounts.table.branches.contains { $0.record.layer == layer }
                }
            }
            try await cluster.nodes[0].cache.removeUsage(Self.mounts(of: cluster.nodes[0])) { _ in }
            let shown = Output()
            try await Self.run("echo *", at: 1, cluster, shown: shown)
            #expect(shown.text.hasSuffix("a b\n") && !shown.text.contains("copying"))
        }
    }
}
