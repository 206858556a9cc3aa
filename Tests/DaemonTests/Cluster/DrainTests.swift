import CacheRecords
import ClusterModel
import Foundation
import GarbageCollection
import Gossip
import Interfaces
import LLB
import Logging
import OCI
import Scheduler
import Sodium
import Synchronization
import Tasks
import Testing

@testable import Cluster
@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Draining nodes, and replicating their results.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct DrainTests {
    @Test func `the dashboard's text of an incomplete drain omits the cause`() {
        let left = DrainRemainder(1, "cache mount", lastError: "marker")
        let end = DrainFormatter(node: "a", DrainState.Status(), [left])
        let text = "node a is not drained: it has 1 cache mount without a replica on a node in service"
        #expect(end.last(after: nil, showsCause: false).text == text)
        #expect(end.last(after: nil, showsCause: true).text == text + " (marker)")
    }

    /// Builds sequential steps on a node, and returns the file `/o`.
    @discardableResult
    private static func build(_ scripts: [String], at node: Node, _ cluster: TestCluster) async throws -> String {
        let name = UUID().uuidString
        let handle = try await node.builds.beginBuild(BuildRequest(reference: name, session: cluster.session(name)))
        let reference = try await handle.load(try TestGraph.chain(scripts))
        let bytes = try await handle.readFile(reference, path: "/o", range: nil)
        _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
        return String(decoding: bytes, as: UTF8.self)
    }

    /// Drains a node, and returns the final progress message.
    private static func drain(
        _ name: String, from node: Node, within limit: Duration? = nil
    ) async throws -> DrainProgress {
        let last = Mutex<DrainProgress?>(nil)
        try await node.drain(node: name, within: limit) { update in last.withLock { $0 = update } }
        return try #require(last.withLock { $0 })
    }

    private static let random = "cat /proc/sys/kernel/random/uuid > /o"

    @Test func `results move from node to node as each is drained, and the last node does not wait`() async throws {
        try await TestCluster.with(3) { cluster in
            let (scripts, last) = (["echo 1 > /1", Self.random], cluster.nodes[2])
            let made = try await Self.build(scripts, at: cluster.nodes[0], cluster)
            for number in 0...1 {
                let update = try await Self.drain("n\(number)", from: last)
                #expect(update.state == .complete, "\(update.text)")
                await cluster.nodes[number].stop(leaving: true)
            }
            #expect(try await Self.build(scripts, at: last, cluster) == made)
            #expect(await cluster.executed() == 2)
            try await TestCluster.wait("it is alone") { last.cluster.livePeers.isEmpty }
            let alone = try await Self.drain("n2", from: last, within: .seconds(3_600))
            #expect(
                alone.text.hasSuffix(
                    "it has 2 results without a replica on a node in service (no other node accepts replicas)"))
        }
    }

    @Test func `nodes that drain at the same time do not rely on each other's replicas`() async throws {
        try await TestCluster.with(2) { cluster in
            try await Self.build([Self.random], at: cluster.nodes[0], cluster)
            // The other node may not know about it yet.
            try await cluster.nodes[1].setDraining(node: "n1", true)
            let update = try await Self.drain("n0", from: cluster.nodes[0], within: .seconds(3_600))
            #expect(update.state == .incomplete, "\(update.text)")
        }
    }

    @Test func `a step that outlasts the drain timeout is requeued, and uncordon ends a drain`() async throws {
        try await TestCluster.with(2) { cluster in
            let (coordinator, other) = (cluster.nodes[0], cluster.nodes[1])
            try await coordinator.setDraining(node: "n0", true)
            try await withThrowingTaskGroup(of: Void.self) { group in
                defer { group.cancelAll() }
                let build = try await coordinator.builds.beginBuild(
                    BuildRequest(reference: "b", session: cluster.session("s")))
                let result = BuildResult(references: .single(try await build.load(try TestGraph.chain(["sleep 1000"]))))
                group.addTask { _ = try? await build.run(exporting: result) }
                group.addTask {
                    _ = try? await Promise<Void>().value
                    await build.abandon(reason: "the test is over")
                }
                try await TestCluster.wait("the step runs") { other.slots.current.running == 1 }
                async let waiting = try? Self.drain("n1", from: coordinator, within: .seconds(3_600))
                try await TestCluster.wait("the drain has begun") { other.admissionGate.refusal != nil }
                for name in ["n1", "n0"] { try await coordinator.setDraining(node: name, false) }
                #expect(await waiting == nil)
                try await TestCluster.wait("the coordinator accepts steps") {
                    other.cluster.livePeers.allSatisfy(\.takesWork)
                }
                _ = try await Self.drain("n1", from: coordinator, within: .milliseconds(200))
                try await TestCluster.wait("the step has moved") {
                    other.slots.current.running == 0 && coordinator.slots.current.running == 1
                }
                #expect(cluster.logs[0].lines(with: "lost its node").isEmpty)
            }
        }
    }

    @Test func `expensive results and their bases are replicated, and again when a holder leaves`() async throws {
        try await TestCluster.with(3, change: { ($0.disk.copiesMin, $0.disk.replicatedCostMin) = (2, 3_600) }) {
            cluster in
            let coordinator = cluster.nodes[0]
            try await Self.build(["echo 1 > /1", "echo 2 > /2", Self.random], at: coordinator, cluster)
            let records = try coordinator.store.leastRecentlyUsed(3).sorted { $0.bytes < $1.bytes }
            var costly = records[1]
            costly.cost = 3_600
            try coordinator.store.store(costly)
            let source = coordinator.component(ResultReplication.self).minCopiesReplicator()
            var others = Array(cluster.nodes[1...])
            for _ in 0...1 {
                await source.runPass()
                let holder = try #require(others.first { $0.records.local(costly.key) != nil })
                #expect(records.map { holder.records.local($0.key) != nil } == [true, true, false])
                others.removeAll { $0 === holder }
                await holder.stop(leaving: true)
                try await TestCluster.wait("it has gone") { coordinator.cluster.peersInService.count == others.count }
            }
        }
    }

    @Test func `of two nodes that hold a result, only one counts it as held elsewhere`() async throws {
        try await TestCluster.with(2) { cluster in
            try await Self.build([Self.random], at: cluster.nodes[0], cluster)
            await Replicator(
                copies: 1, costMin: 0, stores: cluster.nodes[0].stores, records: cluster.nodes[0].records,
                digests: cluster.nodes[0].peers.digests, dialer: cluster.nodes[0].cluster
            ).runPass()
            let records = try cluster.nodes[0].store.leastRecentlyUsed(1)
            let layer = records.flatMap(\.outputs).compactMap(\.self).flatMap(\.layers).last?.id.hex
            var spare: [Bool] = []
            try await TestCluster.wait("a copy is known") {
                spare = []
                for node in cluster.nodes {
                    spare += try await node.cache.diskUsage().records.filter { $0.id == layer }.map(\.isElsewhere)
                }
                return spare.contains(true)
            }
            #expect(spare.count == 2 && spare.contains(false))
        }
    }

    @Test func `a hard limit below a build's needs warns and refuses replicas, but fails no build`() async throws {
        try await TestCluster.with(2, change: { $0.disk.maximum = .bytes(1_000) }) { cluster in
            #expect(try await Self.build(["echo 1 > /1", "cat /1 > /o"], at: cluster.nodes[0], cluster) == "1\n")
            try await TestCluster.wait("the warning") { !cluster.logs[0].lines(with: "--cache-max is 1 kB").isEmpty }
            #expect(await !cluster.nodes[1].disk.reclaimSpace(forReplicaOf: 2_000))
        }
    }

    @Test func `a draining node admits active clients only, and polling does not keep a client active`() {
        let (admissionGate, objects, start) = (
            AdmissionGate(), [NSObject(), NSObject(), NSObject()], ContinuousClock.now
        )
        func admits(_ client: Int, isBuild: Bool = false, at seconds: Int) -> Bool {
            admissionGate.admit(ObjectIdentifier(objects[client]), isBuild: isBuild, at: start + .seconds(seconds)) {
                true
            }
                == nil
        }
        var answers = [admits(0, isBuild: true, at: 0), admits(1, at: 0)]
        admissionGate.refusal = "no"
        answers += [admits(2, at: 1), admits(1, at: 4), admits(1, at: 6), admits(0, at: 100)]
        admissionGate.buildEnded(of: ObjectIdentifier(objects[0]), at: start + .seconds(100))
        #expect(answers == [true, true, false, true, false, true])
        #expect([104, 105].map { admissionGate.activeClients(at: start + .seconds($0)) } == [1, 0])
    }

    @Test func `a root directory of a newer or corrupt format is refused, and keeps its layers`() throws {
        let root = NSTemporaryDirectory() + "peerbuild-root-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: root) }
        var parameters = NodeConfiguration()
        (parameters.name, parameters.root) = ("a", root)
        func refusal() -> String {
            do { _ = try NodeRoot(parameters, Logger(label: "a") { _ in LogLines() }) } catch { return "\(error)" }
            return ""
        }
        #expect(refusal() == "")
        let layer = root + "/snapshots/layers/" + Digest.of([1]).hex
        try FileManager.default.createDirectory(atPath: layer, withIntermediateDirectories: true)
        for (file, text, expectedMessage) in [
            ("snapshots/format", "99\n", "use the newer peerbuild"), ("snapshots/format", "\0\0", "format is damaged"),
            ("identity", "x", "delete it"),
        ] {
            let path = URL(fileURLWithPath: root + "/" + file)
            let good = try Data(contentsOf: path)
            try Data(text.utf8).write(to: path)
            let said = refusal()
            #expect(said.contains(expectedMessage) && FileManager.default.fileExists(atPath: layer), "\(file): \(said)")
            try good.write(to: path)
        }
        for (file, bytes) in [
            ("history/builds/a", "\u{3}a"), ("cache-mounts/state-a-1", "\u{4}a"), ("maps/a", "PBRM\u{2}a"),
            ("snapshots/format", "99\n"),
        ] {
            let path: URL = URL(fileURLWithPath: root + "/" + file)
            try FileManager.default.createDirectory(
                at: path.deletingLastPathComponent(), withIntermediateDirectories: true)
            try Data(bytes.utf8).write(to: path)
            #expect(refusal().contains(path.path), "\(file)")
            #expect(throws: NodeError.self) { try StoreVerification(root: root, quarantining: false) }
            #expect(FileManager.default.fileExists(atPath: layer))
            try FileManager.default.removeItem(at: path)
        }
    }
}
