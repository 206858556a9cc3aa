import CacheRecords
import ClusterModel
import Foundation
import History
import Interfaces
import LLB
import OCI
import SwiftProtobuf
import Tasks
import Testing

@testable import Cluster
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Builds that keep their reference when they move to another coordinator.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct BuildMigrationNodeTests {
    private static let random = "cat /proc/sys/kernel/random/uuid > /o"

    /// A build of sequential steps at one coordinator.
    private struct Lead {
        let build: any BuildHandle
        let result: BuildReference

        init(
            _ scripts: [String], at number: Int, _ cluster: TestCluster, as reference: String = "b",
            _ traits: [String] = [], withoutCache: Bool = false
        ) async throws {
            var request = BuildRequest(reference: reference, session: cluster.session("\(reference)\(number)"))
            request.client = ClientTraits(headerValues: ["keeps-reference"] + traits)
            var definition = try TestGraph.chain(scripts)
            for bytes in definition.def.dropFirst().dropLast() {
                definition.metadata[Digest.of(bytes).description] = .with { $0.ignoreCache = withoutCache }
            }
            build = try await cluster.nodes[number].builds.beginBuild(request)
            result = try await build.load(definition)
        }

        func output() async throws -> [UInt8] { try await build.readFile(result, path: "/o", range: nil) }

        /// Runs the build until a step has printed `begun`, then calls `end`, which must end the build.
        func untilBegun(then end: () async throws -> Void) async throws {
            let screen = Screen()
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask { await screen.read(build.events()) }
                group.addTask { _ = try? await output() }
                try await TestCluster.wait("the step runs") { screen.log.contains("begun") }
                try await end()
                try await group.waitForAll()
            }
        }
    }

    @Test(arguments: [false, true])
    func `a migrated build rejoins its running step at any coordinator, even with --no-cache`(
        isElsewhere: Bool
    ) async throws {
        try await TestCluster.with(3) { cluster in
            if isElsewhere { try await cluster.nodes[0].setDraining(node: "n0", true) }
            let scripts = [Self.random, "echo begun; sleep 1"]
            let first = try await Lead(scripts, at: 0, cluster, withoutCache: true)
            try await first.untilBegun { await first.build.handOver() }
            let made = try await Lead(scripts, at: 1, cluster, ["has-moved"], withoutCache: true).output()
            #expect(await cluster.executed() == 2)
            // Another --no-cache build does not share that step.
            #expect(try await Lead([Self.random], at: 2, cluster, as: "c", withoutCache: true).output() != made)
        }
    }

    @Test func `two coordinators that run the same build concurrently get one result`() async throws {
        try await TestCluster.with(2) { cluster in
            async let one = Lead([Self.random], at: 0, cluster, withoutCache: true).output()
            let other = try await Lead([Self.random], at: 1, cluster, ["has-moved"], withoutCache: true).output()
            let (same, executed) = (try await one == other, await cluster.executed())
            #expect(same && executed == 1)
        }
    }

    @Test func `any node can cancel the steps of a build whose coordinator has died`() async throws {
        try await TestCluster.with(3) { cluster in
            try await cluster.nodes[0].setDraining(node: "n0", true)
            let lead = try await Lead(["echo begun; sleep 1000"], at: 0, cluster)
            let other = try #require(cluster.nodes.last)
            try await lead.untilBegun { await cluster.nodes[0].stop(leaving: false) }
            for node in cluster.nodes[1...] {
                try await TestCluster.wait("each node lists it") { await node.activities().map(\.ref) == ["b"] }
            }
            let stranger = try #require(CacheScope("stranger"))
            #expect(await other.activities(for: BuildViewer(stranger)).isEmpty)
            #expect(await !other.stopActivities(of: "another", in: .root))
            #expect(await !other.stopActivities(of: "b", in: stranger))
            #expect(await other.stopActivities(of: "b", in: .root))
            try await TestCluster.wait("no step runs") { cluster.nodes.allSatisfy { $0.slots.current.running == 0 } }
        }
    }

    @Test func `a coordinator's results are replicated during the next step, and its history at the end`()
        async throws
    {
        try await TestCluster.with(2) { cluster in
            let (coordinator, other) = (cluster.nodes[0], cluster.nodes[1])
            let costly = "sleep 1; " + Self.random
            let lead = try await Lead([costly, "echo begun; sleep 1000"], at: 0, cluster, ["has-other-nodes"])
            try await lead.untilBegun {
                try await TestCluster.wait("the copy is there") { try !other.store.leastRecentlyUsed(1).isEmpty }
                var entry = HistoryEntry(reference: "b", created: UnixTime.now())
                entry.completed = entry.created
                try await coordinator.history.finishReplicated(entry)
                await coordinator.stop(leaving: false)
            }
            #expect(await other.history.entries(of: ["b"]).count == 1)
            _ = try await Lead([costly], at: 1, cluster, ["has-moved"]).output()
            #expect(await other.counters().verticesExecuted == 0)
        }
    }
}
