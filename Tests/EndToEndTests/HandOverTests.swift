internal import Foundation
internal import Glibc
internal import Testing

/// Build migration and cleanup when a node stops.
extension EndToEnd {
    @Suite struct HandOver {
        @Test func `a build with one address migrates off a draining node, and its step keeps running`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace, more: ["--drain-timeout", "2s"])
                let (a, b) = (try cluster["a"], try cluster["b"])
                let context = try workspace.context(
                    "FROM base\nRUN --mount=type=cache,target=/c echo begun >&2; echo >>/c/runs; "
                        + "until [ -e /c/go ]; do sleep 0.1; done; cp /c/runs /\n")
                _ = try await b.command(["cordon", "a"])
                let build = try a.startBuild(
                    context, base: cluster.base, ["--no-cache", "-o", workspace.path + "/out"])
                try await eventually("the step runs", state: { build.errors }) { build.errors.contains(" begun\n") }
                let begun: Date = Date()
                _ = try await b.command(["drain", "a"])
                try await eventually("the build moves", state: { build.errors + a.log }) {
                    build.errors.contains("is draining; the build fails over to \(b.address)")
                }
                #expect(try await a.stop() == 0)
                try await eventually("top lists the step") {
                    try await b.command(["top", "--once"]).output.contains("RUN")
                }
                let mounts = b.root + "/cache-mounts/"
                for name in try FileManager.default.contentsOfDirectory(atPath: mounts) {
                    try? Data().write(to: URL(fileURLWithPath: mounts + name + "/go"))
                }
                #expect(try await build.end(within: 60).status == 0, "\(build.errors)")
                #expect(try workspace.text(of: workspace.path + "/out/runs") == "\n")
                #expect(!build.errors.contains("waiting for another build"))
                let history: String = try await b.command(["history", "ls", "--format", "json"]).output
                let created: [Substring] = history.matches(of: /"createdAt": ?"([^"]+)"/).map(\.1)
                #expect(try created.map { try Date(String($0), strategy: .iso8601) <= begun } == [true], "\(history)")
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test func `killing a node kills its containers`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let (node, seconds) = (try cluster["a"], "\(Int.random(in: 100_000...999_999))")
                func isRunning() throws -> Bool {
                    try FileManager.default.contentsOfDirectory(atPath: "/proc").contains {
                        (try? FileHandle(forReadingAtPath: "/proc/\($0)/cmdline")?.readToEnd())
                            == Data("sleep\0\(seconds)\0".utf8)
                    }
                }
                let context = try workspace.context("FROM base\nRUN [\"sleep\", \"\(seconds)\"]\n")
                let build = try node.startBuild(context, base: cluster.base)
                try await eventually("the step runs", state: { build.errors }) { try isRunning() }
                try await node.crash()
                try await eventually("the step has ended", state: { node.log }) { try !isRunning() }
                // Restart the node so that it cleans up after the crash.
                try await node.start()
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }
    }
}
