import ClusterModel
import Foundation
import Gossip
import LLB
import OCI
import Peers
import Ports
import Snapshots
import Solver
import SwiftProtobuf
import Synchronization
import Testing
import Wire
import Worker

@testable import Executing
@testable import PeerRuntime

/// Cache mounts between real nodes.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ClusterMountTests {
    /// Text that a step shows.
    private final class Output: Sendable {
        private let kept = Mutex("")
        var text: String { kept.withLock { $0 } }
        func add(_ more: String) { kept.withLock { $0 += more } }
    }

    /// A cluster whose nodes take no spares unless `change` says so.
    private static func with(
        _ count: Int, change: (inout NodeParameters) -> Void = { _ in },
        _ body: @Sendable (TestCluster) async throws -> Void
    ) async throws {
        try await TestCluster.with(
            count,
            change: {
                $0.mounts.spareDelay = .seconds(3_600)
                change(&$0)
            }, body)
    }

    /// Runs a step at a node with the mount at `/c`; returns its output, and adds its progress to `shown`.
    @discardableResult
    private static func run(
        _ script: String, at number: Int, _ cluster: TestCluster, id: String = "/c",
        sharing: Pb_CacheSharingOpt = .shared, withoutCache build: String? = nil, shown: Output = Output()
    ) async throws -> String {
        let node = cluster.nodes[number]
        let root = try node.stores.snapshots.importDirectory(cluster.context).layer
        var op = Pb_ExecOp()
        op.meta.args = ["/bin/sh", "-c", "cd /c; " + script]
        op.meta.env = ["PATH=/bin"]
        op.network = .none
        var cache = Pb_Mount()
        (cache.dest, cache.mountType, cache.input, cache.output) = ("/c", .cache, -1, -1)
        (cache.cacheOpt.id, cache.cacheOpt.sharing) = (id, sharing)
        op.mounts = [.with { ($0.dest, $0.output) = ("/", -1) }, cache]
        let output = Output()
        var context = OperationContext(
            log: { _, bytes in for to in [output, shown] { to.add(String(decoding: bytes, as: UTF8.self)) } },
            progress: { line, _, _, _, _ in shown.add("[\(line)]") })
        (context.buildID, context.ignoresCache) = (build ?? UUID().uuidString, build != nil)
        _ = try await node.steps.execute(
            op, platform: nil, resources: nil, inputs: [LayerChain([root])], context: context)
        return output.text
    }

    private static func mounts(of node: Node) async throws -> [CacheUsage] {
        try await node.diskUsage().records.filter { $0.kind == "exec.cachemount" }
    }

    private static func version(at node: Node) async throws -> Digest {
        let mounts = node.executing.mounts
        try await TestCluster.wait("a version is made") { !mounts.all.contains { $0.facts.state.lacksVersion } }
        return try #require(mounts.versions.values.first)
    }

    @Test func `a mount arrives with all metadata, then only its changes, and du and prune take in its version`()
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
            // In place, which must not reach the version that it came from.
            let changed = try await Self.run("echo 2 >> b; echo x >> d/big; busybox rm s; \(list)", at: 1, cluster)
            #expect(try await Self.run(list, at: 0, cluster) == changed)
            let node = cluster.nodes[0]
            // Until then the version before it has a share of its files.
            try await TestCluster.wait("one version is left") { node.stores.snapshots.totals.layers == 2 }
            let (layer, usage) = (try await Self.version(at: node), try await Self.mounts(of: node))
            let pulled = await node.counters().layerBytesPulled
            #expect(pulled < 300_000 && usage.count == 1 && usage[0].size > 9_000_000)
            try await node.removeUsage(usage) { _ in }
            try await TestCluster.wait("the versions are gone") { node.stores.snapshots.totals.layers == 1 }
            #expect(!node.stores.snapshots.contains(layer))
        }
    }

    @Test func `files of failed, cancelled and running steps reach no other node`() async throws {
        try await Self.with(2) { cluster in
            _ = try? await Self.run("echo > first; exit 1", at: 0, cluster)
            try await Self.run("echo 1 > good", at: 0, cluster)
            _ = try? await Self.run("echo 2 >> good; echo > failed; exit 1", at: 0, cluster)
            try await Self.run("echo > later", at: 0, cluster)
            var seen: [String] = []
            try await withThrowingTaskGroup(of: Void.self) { group in
                let shown = Output()
                group.addTask {
                    _ = try? await Self.run("echo > half; echo begun; sleep 100", at: 0, cluster, shown: shown)
                }
                try await TestCluster.wait("it runs") { shown.text.contains("begun") }
                // As a node finds it that is killed now.
                let directory = try #require(cluster.nodes[0].executing.mounts.all.first).directory
                let noted = KeptMount(directory, layers: VersionLayers(cluster.nodes[0].stores.snapshots)).facts.state
                #expect(noted.condition == .spoiled && noted.version?.stamp == noted.stamp)
                seen.append(try await Self.run("echo > beside; echo *", at: 0, cluster))
                seen.append(try await Self.run("echo *; cat good", at: 1, cluster))
                group.cancelAll()
            }
            try await Self.run("echo > last", at: 0, cluster)
            seen.append(try await Self.run("echo *", at: 1, cluster))
            #expect(seen == ["beside good half later\n", "good later\n1\n", "good last later\n"])
        }
    }

    @Test func `steps of three nodes with a locked mount each see all before them`() async throws {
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
            let name = try #require(cluster.nodes[0].executing.mounts.all.first).name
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
            let directory = try #require(cluster.nodes[holder].executing.mounts.all.first).directory
            try Data().write(to: URL(fileURLWithPath: directory.path + "/go"))
            #expect(try await (held, count).1 == "2\n")
        }
    }

    @Test func `a version goes from node to node as each is drained, and the last one says that it is left`()
        async throws
    {
        try await Self.with(3) { cluster in
            try await Self.run("echo kept > f", at: 0, cluster)
            let news = Output()
            for node in cluster.nodes {
                try await node.drain(node: nil, within: nil) { if $0.state != .underWay { news.add("\($0.text)\n") } }
                guard node !== cluster.nodes[2] else { break }
                await node.stop(leaving: true)
                try await TestCluster.wait("it has gone") { !cluster.nodes[2].cluster.isLive(node.selfID) }
            }
            #expect(try await Self.run("cat f", at: 2, cluster) == "kept\n")
            #expect(news.text.contains("n1 is drained") && news.text.contains("1 cache mount without"), "\(news.text)")
        }
    }

    @Test func `a build without the cache begins anew once, and local mounts neither come nor go`() async throws {
        let local: (inout NodeParameters) -> Void = { if $0.name == "n1" { $0.keepLocal(cacheMounts: ["own*"]) } }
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

    @Test func `a damaged version is made again, and a huge mount stays, each with a word`() async throws {
        try await Self.with(3, change: { $0.mounts.bytesMax = 1_000 }) { cluster in
            try await Self.run("echo right > f", at: 0, cluster)
            let layer = try await Self.version(at: cluster.nodes[0])
            let file = cluster.nodes[0].stores.snapshots.contentPath(of: layer) + "/f"
            try Data("wrong\n".utf8).write(to: URL(fileURLWithPath: file))
            let shown = Output()
            _ = try? await Self.run("echo *; exit 1", at: 1, cluster, shown: shown)
            #expect(shown.text.contains("it is damaged or gone there]") && shown.text.hasSuffix("]*\n"))
            try await TestCluster.wait("it is dropped") {
                (try? String(contentsOfFile: file, encoding: .utf8)) != "wrong\n"
            }
            #expect(try await Self.run("cat f", at: 2, cluster) == "right\n")

            try await Self.run("busybox head -c 2000 /dev/zero > big", at: 0, cluster, id: "/huge")
            #expect(try await Self.run("echo *", at: 1, cluster, id: "/huge") == "*\n")
            try await Self.run("echo *", at: 0, cluster, id: "/huge", shown: shown)
            #expect(shown.text.hasSuffix("more than 1000 bytes]big\n"))
        }
    }

    @Test func `a single node makes no version, and keeps the files of a failed step`() async throws {
        try await Self.with(1) { cluster in
            try await Self.run("echo > a", at: 0, cluster)
            _ = try? await Self.run("echo > b; exit 1", at: 0, cluster)
            #expect(try await Self.run("echo *", at: 0, cluster) == "a b\n")
            #expect(cluster.nodes[0].stores.snapshots.totals.layers == 1)
        }
    }

    /// The members of a cluster, which take streams and never answer.
    private final class SilentPeers: PeerDialer {
        let selfID = PeerID(rawValue: 1)
        let livePeers: [Member]
        private let ends = Mutex<[MemoryStream]>([])

        init(_ members: [Member]) { livePeers = members }

        func name(of peer: PeerID) -> String { "\(peer)" }

        func open(_ service: PeerService, to peer: PeerID, priority: StreamPriority) -> any PeerStream {
            let (near, far) = MemoryStream.pair()
            ends.withLock { $0.append(far) }
            return near
        }
    }

    @Test func `an idle node takes spares that outlive their holder, and a silent node is left out`() async throws {
        try await Self.with(2, change: { $0.mounts.spareDelay = .zero }) { cluster in
            for script in ["busybox head -c 9999 /dev/urandom > a", "echo > b"] {
                try await Self.run(script, at: 0, cluster)
                let layer = try await Self.version(at: cluster.nodes[0])
                try await TestCluster.wait("the spare is there") {
                    cluster.nodes[1].executing.mounts.versions.values.contains(layer)
                }
            }
            try await cluster.nodes[0].removeUsage(Self.mounts(of: cluster.nodes[0])) { _ in }
            let shown = Output()
            try await Self.run("echo *", at: 1, cluster, shown: shown)
            #expect(shown.text.hasSuffix("a b\n") && !shown.text.contains("fetching"))
            let members = cluster.nodes[0].cluster.livePeers
            let found = await MountPeers(dialer: SilentPeers(members)).find(Digest.of([1]))
            #expect(found.offers.isEmpty && found.silent == members.map(\.id))
        }
    }

    @Test func `messages come back whole, and cut ones are refused or say less`() throws {
        let version = MountVersion(stamp: MountStamp(), layer: LayerDescriptor(id: .of([2]), bytes: 3), entries: 4)
        let offers = [MountOffer(version, at: PeerID(rawValue: 5))]
        for message: MountMessage in [
            .find, .tell(nil), .tell(version), .doubt(.of([6])), .committing, .offers(offers),
            .spare(.init(key: Digest.of([7]).hex, id: "/c", version: version)),
            .keep(.init(key: Digest.of([7]).hex, id: "/c", version: version)), .kept(refusal: "no"),
        ] {
            let bytes = message.encoded(about: .of([1]))
            let matches = (0...bytes.count).filter {
                (try? MountMessage.decode(Array(bytes[..<$0])))?.message == message
            }
            #expect(matches == [bytes.count])
        }
    }
}
