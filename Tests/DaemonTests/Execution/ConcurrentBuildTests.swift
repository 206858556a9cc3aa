import Cluster
import ClusterModel
import Foundation
import Gossip
import Interfaces
import LLB
import Scheduler
import SwiftProtobuf
import Testing

@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures
@testable import Worker

/// Builds that share real nodes.
struct ConcurrentBuildTests {
    /// A running build and its output.
    private struct Run {
        let screen = Screen()
        let handle: any BuildHandle
        let task: Task<Void, any Error>

        /// Runs the scripts concurrently; `memory` limits each.
        init(
            _ scripts: [String], at node: Int = 0, of cluster: TestCluster, options: [String: String] = [:],
            memory: Int64? = nil
        ) async throws {
            var graph = TestGraph()
            let root = graph.directory()
            let steps = scripts.map { graph.run($0, on: root) }
            let target = graph.pass(steps[0], requiring: Array(steps.dropFirst()))
            var definition = try graph.definition(for: target)
            if let memory { definition.metadata[steps[0].digest] = .with { $0.linuxResources.memory = memory } }
            var request = BuildRequest(reference: UUID().uuidString, session: cluster.session("s"))
            request.attributes = options
            request.identity.priority = try BuildPriority(attributes: options)
            handle = try await cluster.nodes[node].builds.beginBuild(request)
            task = Task { [screen, handle, definition] in
                async let shown: Void = screen.read(handle.events())
                let reference = try await handle.load(definition)
                do {
                    _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
                } catch {
                    await shown
                    throw error
                }
                await shown
            }
        }

        func waits(for reason: String) async throws {
            try await TestCluster.wait(reason) { screen.statuses.contains { $0.contains(reason) } }
        }

        func cancel() async {
            await handle.abandon(reason: "cancelled")
            _ = await task.result
        }

        /// Returns the build's log if it fails, or an empty string if it succeeds.
        func logOfFailure() async -> String { (try? await task.value) == nil ? screen.log : "" }
    }

    /// Allocates 100 MiB briefly.
    private static let hungry = "busybox dd if=/dev/zero of=/dev/null bs=100M count=1"

    /// Limits the memory of the node's steps only.
    private func confine(_ node: Node, mebibytes: Int) throws {
        let (path, _, isUnified) = node.steps.configuration.cgroup
        let directory = Cgroup.root + (isUnified ? "" : "/memory") + path
        _ = StepCgroup.write(["0"], to: directory + (isUnified ? "/memory.swap.max" : "/memory.swappiness"))
        let file = directory + (isUnified ? "/memory.max" : "/memory.limit_in_bytes")
        try #require(StepCgroup.write(["\(mebibytes << 20)"], to: file))
    }

    @Test func `steps may use the memory that the tightest cgroup v2 limit leaves`() {
        let files = [
            "/proc/meminfo": "MemAvailable: 10 kB\n", "/sys/fs/cgroup/memory.max": "5000\n",
            "/sys/fs/cgroup/memory.stat": "anon 1400\nfile 3000\nshmem 100\n",
            "/sys/fs/cgroup/node/memory.max": "max\n",
            "/sys/fs/cgroup/node/memory.stat": "anon 1000\nfile 2000\nshmem 0\n",
        ]
        #expect(StepMemory(below: "/node", isUnified: true) { files[$0] }?.totalBytes == 4_500)
    }

    @Test func `a small build finishes while a peer's endless steps fill all slots`() async throws {
        try await TestCluster.with(2, slots: 1) { cluster in
            let big = try await Run((1...6).map { "sleep 100\($0)" }, at: 1, of: cluster)
            try await TestCluster.wait("all slots are taken") {
                cluster.nodes.allSatisfy { $0.slots.current.queued > 0 }
            }
            try await Run(["echo small"], of: cluster).task.value
            // Neither queue affects its placement.
            let candidates = cluster.nodes[0].builds.report(of: nil)?.vertices.flatMap(\.candidates) ?? []
            #expect(!candidates.isEmpty && candidates.allSatisfy { $0.queueDelaySeconds == 0 })
            await big.cancel()
        }
    }

    @Test func `a build's parallelism limit applies across the cluster`() async throws {
        try await TestCluster.with(2) { cluster in
            let limit = ["build-arg:PEERBUILD_MAX_PARALLELISM": "1"]
            let run = try await Run((1...3).map { "sleep 100\($0)" }, of: cluster, options: limit)
            try await run.waits(for: "max-parallelism is 1")
            try await TestCluster.wait("one step runs") { cluster.nodes.map(\.slots.current.running).reduce(0, +) == 1 }
            await run.cancel()
            await #expect(throws: BuildError.self) {
                _ = try await Run(["true"], of: cluster, options: ["peerbuild.priority": "top"])
            }
        }
    }

    @Test func `an OOM-killed step is retried once alone, and its memory usage is learned`() async throws {
        try await TestCluster.with(1) { cluster in
            let other = try await Run(["echo here; sleep 1000"], of: cluster)
            try await TestCluster.wait("another step runs") { other.screen.log.contains("here") }
            try confine(cluster.nodes[0], mebibytes: 50)
            let killed = try await Run([Self.hungry + " && sleep 0"], of: cluster)
            try await killed.waits(for: "before running alone")
            try confine(cluster.nodes[0], mebibytes: 150)
            await other.cancel()
            try await killed.task.value
            #expect(
                killed.screen.log.contains(
                    "ran out of memory; retrying the step once with no other steps on the node\n"))

            let pair = try await Run((1...2).map { Self.hungry + " && sleep 100\($0)" }, of: cluster)
            try await pair.waits(for: "waiting for memory on n0")
            await pair.cancel()
        }
    }

    @Test func `no step runs a third time, and one that exceeds its own limit is not retried`() async throws {
        try await TestCluster.with(1) { cluster in
            let limited = try await Run(["echo begun; \(Self.hungry) | cat"], of: cluster, memory: 30 << 20)
                .logOfFailure()
            #expect(limited.contains("its memory limit of 30 MiB"))
            try confine(cluster.nodes[0], mebibytes: 50)
            let hopeless = try await Run(["echo begun; \(Self.hungry) || exit 2"], of: cluster).logOfFailure()
            #expect(hopeless.contains("although no other step was running"))
            #expect([limited, hopeless].map { $0.ranges(of: "begun").count } == [1, 2])
        }
    }

    /// Gives the nodes these MiB for their steps, and waits until all know them.
    private func withNodes(_ sizes: [Int64], _ body: @Sendable (TestCluster) async throws -> Void) async throws {
        var rest = sizes[...]
        func change(_ node: inout NodeConfiguration) { node.stepLimits.totalMemoryBytes = rest.removeFirst() << 20 }
        try await TestCluster.with(sizes.count, change: change) { cluster in
            try await TestCluster.wait("the nodes know each other's memory") {
                cluster.nodes.allSatisfy { $0.cluster.livePeers.allSatisfy { $0.load.memory != nil } }
            }
            try await body(cluster)
        }
    }

    @Test func `a killed step moves to a larger node, where other coordinators then start it`() async throws {
        try await withNodes([40, 40, 400]) { cluster in
            let first = try await Run(["echo begun; \(Self.hungry) && true 1"], of: cluster)
            try await first.task.value
            #expect(first.screen.log.contains("running it again on a node with 400 MiB"))
            let name = try #require(cluster.nodes[0].builds.report(of: nil)?.vertices.first { $0.attempts == 2 }).name
            try await TestCluster.wait("the second node finds the profile") {
                var graph = TestGraph()
                let root = graph.directory()
                let step = graph.run("echo begun; \(Self.hungry) && true 1", on: root)
                _ = await cluster.nodes[1].scheduler.prepare(
                    for: try DefinitionGraph(graph.definition(for: step)), in: .root)
                return await cluster.nodes[1].scheduler.profile(of: name, in: .root)?.isMemoryGuessed == false
            }
            let second = try await Run(["echo begun; \(Self.hungry) && true 2"], at: 1, of: cluster)
            try await second.task.value
            #expect(second.screen.log.ranges(of: "begun").count == 1)
        }
    }

    @Test func `a step waits for the only node that is large enough while that node is frozen`() async throws {
        try await withNodes([40, 400]) { cluster in
            // A node's first build waits for the state of its peers.
            let request = BuildRequest(reference: "first", session: cluster.session("s"))
            try await cluster.nodes[0].builds.beginBuild(request).abandon(reason: "cancelled")
            var run: Run?
            try await cluster.nodes[1].whileFrozen {
                run = try await Run([Self.hungry], of: cluster)
                try await run?.waits(for: "waiting for node n1 to respond")
            }
            try await run?.task.value
        }
    }

    @Test func `a step that fits no node visits two, and names its need and the largest node`() async throws {
        try await withNodes([24, 40, 64]) { cluster in
            let run = try await Run([Self.hungry], of: cluster)
            let error = await #expect(throws: BuildError.self) { try await run.task.value }
            #expect(error?.message.contains("the step needs more than") == true)
            #expect(error?.message.hasSuffix("the largest node that can run it, n2, has 64 MiB") == true)
            #expect(!run.screen.log.contains("node n1 ran out"))
            #expect(cluster.nodes[0].builds.report(of: nil)?.vertices.first { $0.usage != nil }?.outcome == .failed)
        }
    }

    @Test func `the history has a step's usage without the page cache, also if the client's provenance lacks it`()
        async throws
    {
        try await TestCluster.with(1) { cluster in
            // A larger page cache in the same sampling interval would hide the short peak. The file stays, because
            // under cgroup v1, the huge pages of other processes can explain a page cache that no sample has seen.
            let script =
                "busybox dd if=/dev/zero of=/dev/null bs=20M count=1; busybox sleep 1; "
                + "busybox dd if=/dev/zero of=/f bs=1M count=90"
            let run = try await Run([script], of: cluster, options: ["attest:provenance": "mode=min"])
            try await run.task.value
            let usage = try #require(cluster.nodes[0].builds.report(of: nil)?.vertices.compactMap(\.usage).first)
            #expect(usage.cpuSeconds > 0 && (15 << 20..<70 << 20).contains(usage.peakBytes), "\(usage)")
            let recorded = try await run.handle.recordProvenance(of: BuildResult(references: .none))
            let text = String(decoding: recorded[""]?.predicate ?? [], as: UTF8.self)
            #expect(text.contains("usageNanos"))
        }
    }
}
