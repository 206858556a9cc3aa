import ClusterCache
import ClusterModel
import Coordinator
import Files
import Foundation
import Glibc
import Interfaces
import LLB
import OCI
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

        /// Replaces it with one that runs `script` in the root file system after the container has exited.
        func tamper(_ script: String) throws {
            let text = """
                #!/bin/sh
                root=$(jq -r .root.path config.json)
                crun "$@" || exit
                cd "${root:?}" && [ -e self-test ] || exit 0
                \(script)
                """
            try Data(text.utf8).write(to: URL(filePath: path + ".new"))
            chmod(path + ".new", 0o755)
            rename(path + ".new", path)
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

    @Test func `the self-test names each kind of change that a runtime loses`() async throws {
        let runtime = try Runtime()
        defer { runtime.remove() }
        let faults = [
            ("rm tmp/new", "lost at /tmp/new"), ("rm fifo", "lost at /fifo"), ("touch extra", "/extra is changed"),
            ("echo >changed", "/changed has the wrong type or content"), ("touch deleted", "/deleted has the wrong"),
            ("chown -h 5 symlink", "/symlink has owner 5:0 instead of owner 0:0"), ("chmod -s new", "has mode 750"),
            ("cp -a new copy; mv copy new-link", "/new-link has the wrong"), ("touch fifo", "/fifo has mtime"),
            ("setfattr -x security.capability new", "/new has attributes [user.self-test] instead"),
            ("exit 11", "openat of /changed failed"),
        ]
        try await TestCluster.with(1, change: { $0.worker.runtimePath = runtime.path }) { cluster in
            let health = cluster.nodes[0].health
            try await health.requireSelfTest(forContainer: true)
            for (script, message) in faults {
                try runtime.tamper(script)
                let missing = await #expect(throws: MissingCapability.self) {
                    try await health.requireSelfTest(forContainer: true)
                }
                #expect(missing?.reason.contains(message) == true, "\(script): \(missing?.reason ?? "")")
            }
            try runtime.tamper("true")
            try await health.requireSelfTest(forContainer: true)
            #expect(try cluster.nodes[0].root.stores.snapshots.list() == [])
        }
    }

    @Test(arguments: [false, true])
    func `a node whose runtime loses writes runs no step, even as the only node`(isReplaced: Bool) async throws {
        let runtime = try Runtime()
        defer { runtime.remove() }
        if !isReplaced { try runtime.tamper("rm tmp/new") }
        try await TestCluster.with(1, change: { $0.worker.runtimePath = runtime.path }) { cluster in
            if isReplaced {
                try await build("echo 1 > /1", at: cluster.nodes[0], cluster)
                try runtime.tamper("rm tmp/new")
            }
            let error = await #expect(throws: BuildError.self) {
                try await build("echo 2 > /2", at: cluster.nodes[0], cluster)
            }
            #expect(error?.message.contains("lost at /tmp/new") == true, "\(error?.message ?? "")")
        }
    }

    @Test(arguments: ["rm fifo", "exit 11", "exit 1"])
    func `a failed self-test ends a pass although the runtime's file is unchanged`(fault: String) async throws {
        let runtime = try Runtime()
        defer { runtime.remove() }
        try runtime.tamper("[ ! -e $0.fails ] || \(fault)")
        try await TestCluster.with(1, change: { $0.worker.runtimePath = runtime.path }) { cluster in
            let health = cluster.nodes[0].health
            #expect(await health.check() == nil)
            try Data().write(to: URL(filePath: runtime.path + ".fails"))
            #expect(await health.check() != nil)
            await #expect(throws: MissingCapability.self) { try await health.requireSelfTest(forContainer: true) }
        }
    }

    @Test func `a default ACL of the root directory does not reach layers`() async throws {
        // Version 2, then rwx for the owner, the group and others (acl(5)).
        let entries: [[UInt8]] = [1, 4, 32].map { [$0, 0, 7, 0, 255, 255, 255, 255] }
        let acl: [UInt8] = [2, 0, 0, 0] + entries.joined()
        try await TestCluster.with(
            1,
            change: { settings in
                let root = settings.root
                #expect(throws: Never.self) {
                    try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
                    try ExtendedAttributes.set("system.posix_acl_default", to: acl, at: root, shown: root)
                }
            }
        ) { cluster in
            #expect(await cluster.nodes[0].health.check() == nil)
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
