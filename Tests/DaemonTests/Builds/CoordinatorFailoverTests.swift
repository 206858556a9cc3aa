import ClusterModel
import Foundation
import Interfaces
import LLB
import OCI
import Snapshots
import Testing
import Wire

@testable import Cluster
@testable import ClusterCache
@testable import Contexts
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Builds whose coordinator is lost while other nodes run their steps.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct CoordinatorFailoverTests {
    enum End: CaseIterable {
        case dies
        case stops
    }

    /// Runs `body` while another node runs a step of the first node's build.
    private static func withStepElsewhere(
        _ script: String, _ body: @Sendable (TestCluster, Pb_Definition, any BuildHandle) async throws -> Void
    ) async throws {
        try await TestCluster.with(3) { cluster in
            let coordinator = cluster.nodes[0]
            try await coordinator.setDraining(node: "n0", true)
            let definition = try TestGraph.chain(["echo begun; " + script])
            let build = try await coordinator.builds.beginBuild(
                BuildRequest(reference: "b", session: cluster.session("s")))
            let reference = try await build.load(definition)
            let screen = Screen()
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask { await screen.read(build.events()) }
                // A partitioned coordinator keeps retrying, although it has lost its client too.
                group.addTask { _ = try? await build.run(exporting: BuildResult(references: .single(reference))) }
                try await TestCluster.wait("the step runs") { screen.log == "begun\n" }
                #expect(coordinator.slots.current.running == 0)
                try await body(cluster, definition, build)
                await build.abandon(reason: "its node has gone")
                try await group.waitForAll()
            }
        }
    }

    private static func end(_ coordinator: Node, _ end: End) async {
        switch end {
        case .dies: await coordinator.peers.links.stop()
        case .stops: await coordinator.stop(leaving: false)
        }
    }

    @Test(arguments: End.allCases)
    func `a step survives its coordinator, and the build rejoins it after failover`(
        end: End
    ) async throws {
        try await Self.withStepElsewhere("sleep 2; echo made > /o") { cluster, definition, _ in
            await Self.end(cluster.nodes[0], end)
            let again = try await cluster.nodes[1].builds.beginBuild(
                BuildRequest(reference: "again", session: cluster.session("again")))
            let reference = try await again.load(definition)
            #expect(try await again.readFile(reference, path: "/o", range: nil) == Array("made\n".utf8))
            _ = try await again.run(exporting: BuildResult(references: .single(reference)))
            var executed: UInt64 = 0
            for node in cluster.nodes[1...] { executed += await node.counters().verticesExecuted }
            #expect(executed == 1)
        }
    }

    @Test func `cancelling a build stops its remote step at once, also after a failover`() async throws {
        for hasLostCoordinator in [false, true] {
            try await Self.withStepElsewhere("sleep 1000") { cluster, definition, build in
                if hasLostCoordinator {
                    await Self.end(cluster.nodes[0], .dies)
                    @Sendable func orphaned() async -> [String] { await cluster.nodes[1].activities().map(\.ref) }
                    try await TestCluster.wait("the executor lists the build") { await orphaned() == ["b"] }
                    let again = try await cluster.nodes[1].builds.beginBuild(
                        BuildRequest(reference: "again", session: cluster.session("again")))
                    let reference = try await again.load(definition)
                    let screen = Screen()
                    try await withThrowingTaskGroup(of: Void.self) { group in
                        group.addTask { await screen.read(again.events()) }
                        group.addTask {
                            _ = try? await again.run(exporting: BuildResult(references: .single(reference)))
                        }
                        try await TestCluster.wait("the build has joined its step") { screen.log == "begun\n" }
                        #expect(await orphaned().isEmpty)
                        await again.abandon(reason: "the client has gone")
                        try await group.waitForAll()
                    }
                } else {
                    await build.abandon(reason: "the client has gone")
                }
                // The test times out sooner than orphaned steps are cancelled.
                #expect(TestCluster.timeout < OrphanedRuns.orphanTimeout)
                try await TestCluster.wait("no step runs") {
                    cluster.nodes[1...].allSatisfy { $0.slots.current.running == 0 }
                }
            }
        }
    }

    @Test func `the next coordinator of a build starts from the files that the client already sent`() async throws {
        try await TestCluster.with(3) { cluster in
            let coordinator = cluster.nodes[0]
            let directory = Digest.of([1])
            let layer = try coordinator.root.stores.snapshots.importDirectory(cluster.context)
            await coordinator.contextReplicator.replicate(layer, of: directory)
            try await TestCluster.wait("another node has a copy") {
                cluster.nodes[1...].contains { $0.contextReplicator.replica(of: directory) != nil }
            }
            await coordinator.peers.links.stop()
            for node in cluster.nodes[1...] {
                let held = LayerPins(node.root.stores.snapshots)
                defer { held.release() }
                #expect(await node.contextReplicator.restore(directory, held: held) { _ in } == layer.id)
                #expect(node.root.stores.snapshots.isPinned(layer.id))
                // No node has a replica of another directory.
                #expect(await node.contextReplicator.restore(Digest.of([2]), held: held) { _ in } == nil)
            }
        }
    }

    @Test func `only the context of a client that can fail over is replicated`() async throws {
        try await TestCluster.with(2) { cluster in
            var layers: [Digest] = []
            for canFailOver in [false, true] {
                let name = "\(canFailOver)"
                try Data(name.utf8).write(to: URL(fileURLWithPath: cluster.context + "/" + name))
                let session = DirectorySession(id: name, directory: cluster.context, sharedKey: name)
                let tree = try await cluster.nodes[0].contexts.tree(
                    DirectoryRequest(name: "context"), hint: "", session: session, scope: .root,
                    canFailOver: canFailOver, progress: { _ in })
                layers += tree.layers.map(\.id)
            }
            let (other, replicated) = (cluster.nodes[1].stores.snapshots, layers[1])
            try await TestCluster.wait("the other node has a replica") { other.contains(replicated) }
            #expect(!other.contains(layers[0]))
        }
    }

    // MARK: Requester connections

    @Test func `a broken link marks the requester as lost, but a closed stream does not`() async throws {
        for (isLost, end) in [
            (false, { await $0.finish() }), (false, { $0.reset() }), (true, { $0.breakLink() }),
        ] as [(Bool, (MemoryStream) async -> Void)] {
            let (coordinator, executor) = MemoryStream.pair()
            await end(coordinator)
            let link = RequesterConnection()
            _ = try? await link.detectingLoss { try await executor.receive() }
            #expect(link.isLost == isLost)
        }
    }
}
