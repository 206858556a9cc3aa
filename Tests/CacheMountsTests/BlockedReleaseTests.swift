import Interfaces
import LLB
import SwiftProtobuf
import Testing

@testable import CacheMounts
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// The end of a build while one of its gateway containers waits for a cache mount.
@Suite(.timeLimit(.minutes(3)))
struct BlockedReleaseTests {
    @Test func `a cancelled build and its step end although a container cannot be released`() async throws {
        try await TestCluster.with(2) { cluster in
            let (node, screen) = (cluster.nodes[0], Screen())
            let build = try await node.builds.beginBuild(BuildRequest(reference: "b", session: cluster.session("s")))
            let files = try await build.load(try TestGraph.chain([]))
            _ = try await build.newContainer(
                ContainerRequest(mounts: [
                    .init(.with { $0.dest = "/" }, tree: .reference(files)), .init(.cache("held"), tree: .none),
                ]))
            let mount = try #require(node.mounts.all.first)
            let step = try await build.load(try TestGraph.chain(["echo begun; sleep 1000"]))
            try await withThrowingTaskGroup(of: Void.self) { group in
                defer { group.cancelAll() }
                group.addTask { await screen.read(build.events()) }
                group.addTask { try? await build.evaluate(step) }
                try await TestCluster.wait("the step runs") { screen.log.contains("begun") }
                #expect(cluster.nodes.contains { $0.slots.current.running > 0 })

                // The release commits the container's writes, for which it needs this access.
                try await mount.withExclusiveAccess {
                    group.addTask { await build.abandon(reason: "cancelled") }
                    try await TestCluster.wait("the release waits") { mount.state.steps.contains { $0.hasEnded } }
                    try await TestCluster.wait("the step has ended") {
                        cluster.nodes.allSatisfy { $0.slots.current.running == 0 }
                    }
                    try await TestCluster.wait("the build has ended") { node.builds.timelines.isEmpty }
                    #expect(mount.state.steps.count == 1)
                }
            }
            try await TestCluster.wait("the release has continued") { mount.state.steps.isEmpty }
        }
    }
}
