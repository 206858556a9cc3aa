import Cluster
import Coordinator
import Foundation
import Gossip
import Interfaces
import LLB
import SwiftProtobuf
import Testing

@testable import Daemon
@testable import NodeFixtures

/// Debugging a failed step from a client.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct FailureContainerTests {
    private static func text(of process: any ContainerProcess) async -> String {
        var bytes: [UInt8] = []
        while let piece = await process.nextOutput() { bytes += piece.bytes }
        return String(decoding: bytes, as: UTF8.self)
    }

    @Test(arguments: [false, true])
    func `a failed step's files can be mounted in a container, wherever it ran`(isRemote: Bool) async throws {
        try await TestCluster.with(2) { cluster in
            let coordinator = cluster.nodes[0]
            try await cluster.nodes[isRemote ? 0 : 1].setDraining(node: isRemote ? "n0" : "n1", true)
            try await TestCluster.wait("the drain is known") {
                isRemote || coordinator.cluster.livePeers.allSatisfy { $0.load.isDraining }
            }
            let session = cluster.session("s")
            let build = try await coordinator.builds.beginBuild(BuildRequest(reference: "b", session: session))
            let reference = try await build.load(try TestGraph.chain(["echo left > /left; exit 7"]))
            let error = await #expect(throws: BuildError.self) { try await build.evaluate(reference) }
            let step = try #require(error?.step)
            #expect(step.inputIDs.count == 1 && step.mountIDs.count == 1 && step.inputIDs != step.mountIDs)

            for (id, expected) in [(step.mountIDs[0], "left\n"), (step.inputIDs[0], "none\n")] {
                let container = try await build.newContainer(
                    ContainerRequest(mounts: [.init(.with { $0.dest = "/" }, tree: .ofFailure(id))]))
                let process = try await container.start(
                    ProcessRequest(
                        meta: .with {
                            $0.args = ["/bin/sh", "-c", "cat /left 2>/dev/null || echo none"]
                            $0.env = ["PATH=/bin"]
                        }, descriptors: [1]))
                #expect(await Self.text(of: process) == expected)
                #expect(await process.end() == .exited(0))
                try await container.release()
            }
            await build.abandon(reason: "the test is over")
        }
    }

    @Test func `ending a build releases its containers`() async throws {
        try await TestCluster.with(1) { cluster in
            let build = try await cluster.nodes[0].builds.beginBuild(
                BuildRequest(reference: "b", session: cluster.session("s")))
            let reference = try await build.load(try TestGraph.chain(["echo made > /made"]))
            let container = try await build.newContainer(
                ContainerRequest(mounts: [.init(.with { $0.dest = "/" }, tree: .reference(reference))]))
            let process = try await container.start(
                ProcessRequest(
                    meta: .with {
                        $0.args = ["/bin/sh", "-c", "cat"]
                        $0.env = ["PATH=/bin"]
                    }, descriptors: [0]))
            await build.abandon(reason: "the client has gone")
            #expect(await process.end() == .released)
            await #expect(throws: (any Error).self) { _ = try await build.newContainer(ContainerRequest(mounts: [])) }
        }
    }
}
