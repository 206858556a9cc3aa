internal import Foundation
internal import Testing

/// The linked targets of a bake behind `peerbuild connect`, when a step of the base runs again.
extension EndToEnd {
    @Suite(.enabled(if: ProxySandbox.buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx"))
    struct LinkedTargets {
        @Test(arguments: ["crash", "eviction"])
        func `linked targets export the same run of a step`(fault: String) async throws {
            try await ProxySandbox.with(fault == "crash" ? ["a", "b"] : ["a"]) { sandbox in
                let (workspace, node): (Workspace, TestNode) = (sandbox.workspace, try sandbox.cluster["a"])
                try await sandbox.connect()
                let context: String = try workspace.context(
                    """
                    FROM linked AS build
                    ARG COMMIT
                    \(ProxySandbox.gated) \(ProxySandbox.gate); cp /id /copy
                    FROM scratch
                    COPY --from=build /copy /
                    """,
                    [
                        "base/word": "word",
                        "base/Dockerfile": """
                        FROM \(sandbox.base)
                        COPY word /
                        \(ProxySandbox.gated) cat /proc/sys/kernel/random/uuid >/id
                        """,
                        "docker-bake.hcl": """
                        target "base" {
                          context = "base"
                          output = ["out/base"]
                        }
                        target "app" {
                          contexts = { linked = "target:base" }
                          output = ["out/app"]
                        }
                        """,
                    ])
                func bake(commit: Int) async throws -> Command {
                    try await sandbox.begin("docker buildx bake --set app.args.COMMIT=\(commit) base app", in: context)
                }
                if fault == "eviction" {
                    try #require(try await sandbox.release(bake(commit: 1)).status == 0)
                    try await eventually("the mount is evicted") {
                        _ = try await node.command(["prune", "--filter", "type==exec.cachemount"])
                        return try FileManager.default.contentsOfDirectory(atPath: node.root + "/cache-mounts").isEmpty
                    }
                }
                let build: Command = try await bake(commit: 2)
                if fault == "crash" {
                    try await eventually("the base has ended", state: { build.errors }) {
                        try await node.command(["history", "ls", "--format", "json"]).output
                            .split(separator: "\n").contains { $0.contains("\"base\"") && $0.contains("ompleted\"") }
                    }
                    try await node.crash()
                }
                let result: Command.Result = try await sandbox.release(build)
                try #require(result.status == 0, "\(result.errors)")
                let base: String = try workspace.text(of: context + "/out/base/id")
                #expect(try workspace.text(of: context + "/out/app/copy") == base)
            }
        }
    }
}
