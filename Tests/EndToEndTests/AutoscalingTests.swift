internal import Foundation
internal import Glibc
internal import Testing

extension EndToEnd {
    /// Nodes without slots, steps that wait for a node, and the load that autoscalers read.
    @Suite struct Autoscaling {
        private struct Load: Decodable, Equatable {
            var queued = 0
            var running = 0
            var slots = 0
            var demand = 0
        }

        private static func get(_ path: String, at node: TestNode, in workspace: Workspace) async throws -> String {
            let url: String = try await eventually("the port is served") {
                node.log.firstMatch(of: /metrics are at (http\S+)/).map { String($0.1) }
            }
            return try await workspace.check(["curl", "-sSf", "--noproxy", "*", url + path])
        }

        private static func expect(
            _ load: Load, _ query: String = "", at node: TestNode, in workspace: Workspace
        ) async throws {
            var text = ""
            try await eventually("\(node.name) reports \(load)", state: { text }) {
                text = try await get("/api/v1/load" + query, at: node, in: workspace)
                return try JSONDecoder().decode(Load.self, from: Data(text.utf8)) == load
            }
        }

        @Test func `a queued step runs when a worker joins, and any node reports the demand to autoscalers`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(
                    ["a", "b"], in: workspace, slots: 0, more: ["--http", "127.0.0.1:0", "--placement-timeout", "5m"])
                let (a, b) = (try cluster["a"], try cluster["b"])
                let context = try workspace.context("FROM base\nCOPY word /\nRUN cp word out", ["word": "one"])
                let build = try a.startBuild(context, base: cluster.base)
                try await Self.expect(Load(queued: 1, demand: 1), at: b, in: workspace)
                try await eventually("the step says why it waits", state: { build.errors }) {
                    build.errors.contains("waiting up to 300 s for a node with a slot for linux/")
                }

                let worker = try TestNode(
                    "worker", in: workspace, join: [try await b.peerAddress()], keyFile: workspace.path + "/key",
                    more: ["--drain-timeout", "30s"])
                try await worker.start()
                let result = try await build.end()
                try #require(result.status == 0, "\(result.errors)")
                #expect(try await a.explain().vertex("RUN cp word out").node == "worker")

                // A step for a platform without nodes waits, although another platform has a free slot.
                let sleeper = try a.startBuild(try workspace.context("FROM base\nRUN sleep 300"), base: cluster.base)
                let foreign = try a.startBuild(
                    try workspace.context("FROM scratch\nRUN [\"/program\"]"), base: cluster.base,
                    ["--platform", "linux/loong64"])
                try await Self.expect(Load(queued: 1, running: 1, slots: 2, demand: 2), at: b, in: workspace)
                try await Self.expect(Load(queued: 1, demand: 1), "?platform=linux/loong64", at: b, in: workspace)
                let metrics = try await Self.get("/metrics", at: b, in: workspace)
                #expect(metrics.contains("\npeerbuild_cluster_steps_queued{platform=\"linux/loong64\"} 1\n"))
                for client in [sleeper, foreign] { client.send(SIGINT) }
                try await Self.expect(Load(slots: 2), at: b, in: workspace)

                // The last worker replicates its results to the coordinators, so the same build needs no slot.
                try await worker.stop()
                try await Self.expect(Load(), at: b, in: workspace)
                try await b.mustBuild(context, base: cluster.base)
            }
        }

        @Test func `a step that is too large for all nodes waits for a larger one, and autoscalers see its memory`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(
                    ["a"], in: workspace,
                    more: ["--http", "127.0.0.1:0", "--placement-timeout", "5m", "--step-memory-total", "32MiB"])
                let a = try cluster["a"]
                let context = try workspace.context("FROM base\nRUN dd if=/dev/zero of=/dev/null bs=100M count=1")
                let build = try a.startBuild(context, base: cluster.base)
                try await Self.expect(Load(queued: 1, slots: 2, demand: 1), "?memory-above=32MiB", at: a, in: workspace)
                try await Self.expect(Load(), "?memory-above=1GiB", at: a, in: workspace)
                let large = try TestNode(
                    "large", in: workspace, join: [try await a.peerAddress()], keyFile: workspace.path + "/key",
                    more: ["--step-memory-total", "512MiB"])
                try await large.start()
                let result = try await build.end()
                #expect(result.status == 0 && result.errors.contains("MiB of memory"), "\(result.errors)")
            }
        }

        @Test(arguments: ["0s", "1s"]) func `without a node the build fails after the placement timeout`(
            timeout: String
        )
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(
                    ["a"], in: workspace, slots: 0, more: ["--placement-timeout", timeout])
                let result = try await cluster["a"].build(
                    try workspace.context("FROM base\nRUN true"), base: cluster.base)
                #expect(result.status == 1 && result.errors.contains("a: only coordinates"), "\(result.errors)")
                #expect(result.errors.contains("waiting up to") == (timeout == "1s"))
            }
        }
    }
}
