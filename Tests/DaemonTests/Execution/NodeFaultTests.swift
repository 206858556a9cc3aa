import ClusterModel
import Coordinator
import Files
import Foundation
import Glibc
import Interfaces
import LLB
import Snapshots
import Solver
import Testing
import Worker

@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Nodes that cannot run steps: the cause of each failure, and what happens to the steps.
@Suite(.serialized, .timeLimit(.minutes(2)))
struct NodeFaultTests {
    /// Wraps crun; once broken, it fails as it does without cgroups.
    private struct Runtime {
        let path: String
        private let mark: String

        init() throws {
            let directory = NSTemporaryDirectory() + "peerbuild-runtime-\(UUID().uuidString)"
            try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
            (path, mark) = (directory + "/crun", directory + "/broken")
            let script = """
                #!/bin/sh
                [ -e \(mark) ] || exec crun "$@"
                while [ "$1" != --log ]; do shift; done
                echo '{"msg":"creating cgroup directory: No such file","level":"error"}' >"$2"
                exit 1
                """
            try Data(script.utf8).write(to: URL(filePath: path))
            chmod(path, 0o755)
        }

        func breakDown() throws { try Data().write(to: URL(filePath: mark)) }
        func repair() throws { try FileManager.default.removeItem(atPath: mark) }
        func remove() { try? FileManager.default.removeItem(at: URL(filePath: path).deletingLastPathComponent()) }
    }

    private func build(_ script: String, at coordinator: Node, _ cluster: TestCluster) async throws {
        let handle = try await coordinator.builds.beginBuild(
            BuildRequest(reference: script, session: cluster.session("s")))
        let reference = try await handle.load(try TestGraph.chain([script]))
        _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
    }

    @Test func `a node with a broken runtime requeues its step, reports why and gets no more steps`() async throws {
        let runtime = try Runtime()
        defer { runtime.remove() }
        try await TestCluster.with(2, change: { if $0.name == "n1" { $0.worker.runtimePath = runtime.path } }) {
            cluster in
            let (coordinator, sick) = (cluster.nodes[0], cluster.nodes[1])
            try await coordinator.setDraining(node: "n0", true)
            try await build("echo 1 > /1", at: coordinator, cluster)
            #expect(await coordinator.report(ofBuild: "echo 1 > /1")?.vertices.contains { $0.node == "n1" } == true)

            try runtime.breakDown()
            try await build("echo 2 > /2", at: coordinator, cluster)
            let report = try #require(await coordinator.report(ofBuild: "echo 2 > /2"))
            let ran = try #require(report.vertices.first { $0.outcome == .executed })
            #expect(ran.node == "n0" && ran.attempts == 2)
            let conditions = { @Sendable in
                await coordinator.members().first { $0.name == "n1" }?.conditions.filter { $0 != "disk-low" } ?? []
            }
            try await TestCluster.wait("the other is known to be unable") {
                await conditions() == ["unable", "no-runtime"]
            }
            #expect(
                await coordinator.gossip().warnings.contains { $0.hasPrefix("node n1 gets no steps: the OCI runtime") })
            #expect(await sick.gossip().warnings.contains { $0.contains("creating cgroup directory") })
            try await build("echo 3 > /3", at: coordinator, cluster)
            #expect(await coordinator.report(ofBuild: "echo 3 > /3")?.vertices.allSatisfy { $0.attempts <= 1 } == true)

            try runtime.repair()
            #expect(await sick.health.check() == nil)
            try await TestCluster.wait("the other is known to be well") { await conditions() == [] }
        }
    }

    @Test func `if no node can run steps, a build fails with the reason and the remedy`() async throws {
        let runtime = try Runtime()
        defer { runtime.remove() }
        try runtime.breakDown()
        try await TestCluster.with(2, change: { $0.worker.runtimePath = runtime.path }) { cluster in
            let error = await #expect(throws: BuildError.self) {
                try await build("echo 1 > /1", at: cluster.nodes[0], cluster)
            }
            let message = try #require(error).message
            for text in ["creating cgroup directory", "no node can run the step", "n0", "n1", "--runtime"] {
                #expect(message.contains(text), "\(message)")
            }
        }
    }

    @Test func `a step that fails by its own error is not retried`() async throws {
        try await TestCluster.with(2) { cluster in
            let coordinator = cluster.nodes[0]
            for script in ["exit 3", "exec /nowhere"] {
                await #expect(throws: BuildError.self) { try await build(script, at: coordinator, cluster) }
                #expect(await coordinator.report(ofBuild: script)?.vertices.allSatisfy { $0.attempts <= 1 } == true)
            }
        }
    }

    @Test func `errors are classified by their cause`() {
        let disk = FailureCause.node(.disk)
        let errors: [(any Error, FailureCause)] = [
            (SnapshotError.diskFull(path: "/"), disk),
            (SnapshotError.system(call: "write", path: "/", code: EROFS), disk),
            (OperationError.system(SystemError("mkdir", "/m/d", code: EROFS)), .unknown),
            (VertexFailure("exit", exitCode: 1), .work),
            (VertexFailure("gone", cause: .unknown), .unknown),
            (CocoaError(.fileReadUnknown), .unknown),
        ]
        for (error, cause) in errors { #expect(FailureCause(of: error) == cause, "\(error)") }
        for cause in [FailureCause.work, .unknown] + NodeFault.allCases.map(FailureCause.node) {
            #expect(FailureCause(code: cause.code) == cause)
        }
        // An unrecognized code means an unknown cause.
        #expect(
            FailureCause(code: 6) == .node(.privileges) && FailureCause(code: 7) == .node(.other)
                && FailureCause(code: 99) == .unknown)
    }
}
