internal import Foundation
internal import Testing

/// Behind a load balancer, a client cannot choose the node that answers.
extension EndToEnd {
    @Suite struct AnyNode {
        @Test func `every node explains a build while it runs, and after its coordinator is gone`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (coordinator, other) = try (cluster["a"], cluster["b"])
                let context = try workspace.context("FROM base\nRUN echo finished\nRUN sleep 600")
                let build = try coordinator.startBuild(context, base: cluster.base)
                var reference = ""
                try await eventually("the other node explains the running build", state: { build.errors }) {
                    let listed = try await other.command(["history", "ls"]).output.split(separator: "\n").dropFirst()
                    reference = String(listed.first?.prefix { $0 != " " } ?? "none")
                    return try await other.command(["explain", reference]).output.contains(/unfinished.*sleep/)
                }
                #expect(try await other.command(["cancel", reference]).status == 0)
                try await eventually("the other node has the record") {
                    try FileManager.default.contentsOfDirectory(atPath: other.root + "/history/builds")
                        .contains { !$0.contains(".") }
                }
                try await coordinator.crash()
                for arguments in [["explain", reference], ["explain"]] {
                    let result = try await other.command(arguments)
                    #expect(result.output.contains(/executed.*echo finished/), "\(result.output)\(result.errors)")
                }
            }
        }

        @Test func `a prune just after a cached build at another node finds nothing in use`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (coordinator, holder) = try (cluster["a"], cluster["b"])
                try await coordinator.drain([coordinator])
                let context = try workspace.context(
                    "FROM base AS one\nRUN echo 1 >/one\nFROM base\nCOPY --link --from=one /one /\nRUN echo 2 >/two")
                for _ in 0..<2 { try await coordinator.mustBuild(context, base: cluster.base) }
                let usage = ["du", "--format", "json"]
                try #require(try await holder.command(usage).output.contains("echo 1"))
                // A lease that is not released lasts 30 s.
                try await eventually("the prune of all results", within: 15) {
                    _ = try await coordinator.command(["prune", "--all"])
                    return try await !holder.command(usage).output.contains("echo ")
                }
            }
        }

        @Test func `every node says whose configuration has changed, until the change is undone`() async throws {
            try await withWorkspace { workspace in
                let (key, file) = (try await TestCluster.writeKey(in: workspace), try workspace.write("", to: "a.toml"))
                let changed = try TestNode("a", in: workspace, keyFile: key, more: ["--config", file])
                try await changed.start()
                let other = try TestNode("b", in: workspace, join: [try await changed.peerAddress()], keyFile: key)
                try await other.start()
                for text in ["[cluster]\nslots = 7\n", ""] {
                    try workspace.write(text, to: "a.toml")
                    try await eventually("the status follows the file") {
                        try await other.command(["status"]).output.contains("configuration of node a") != text.isEmpty
                    }
                    let report = try await other.command(["doctor", "--format", "json"]).output
                    #expect(report.contains("a.toml has changed") != text.isEmpty, "\(report)")
                }
            }
        }
    }
}
