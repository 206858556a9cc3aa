internal import Foundation
internal import Testing

/// Cache mounts across builds and restarts of node processes.
extension EndToEnd {
    @Suite struct CacheMounts {
        @Test func `after a failover, a step sees the cache mount writes of a step that is not rerun`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (a, b) = (try cluster["a"], try cluster["b"])
                // Only steps of a second or more are replicated for a failover. The second step waits only on node a.
                let context = try workspace.context(
                    """
                    FROM base AS build
                    RUN --mount=type=cache,target=/c sleep 1.5; echo package >/c/p
                    RUN --mount=type=secret,id=wait while [ -s /run/secrets/wait ]; do sleep 1; done
                    RUN --mount=type=cache,target=/c cp /c/p /seen
                    FROM scratch
                    COPY --from=build /seen /

                    """)
                let secret = try workspace.write("wait", to: "wait")
                let build = try workspace.start(
                    [try TestNode.binary(), "build", "--addr", "\(a.address),\(b.address)", "--progress", "plain"]
                        + ["--build-context", cluster.base.argument, "--secret", "id=wait,src=" + secret]
                        + ["-o", workspace.path + "/out", context])
                // The mount is replicated first.
                try await eventually("a replica of its result", state: { build.errors + a.log }) {
                    try await b.status().members.first { $0.name == "b" }?.cacheKeys ?? 0 > 0
                }
                try workspace.write("", to: "wait")
                try await a.crash()
                let result = try await build.end()
                try #require(result.status == 0, "\(result.errors)")
                #expect(try workspace.text(of: workspace.path + "/out/seen") == "package\n")
            }
        }

        @Test func `a cached step runs again if its writes were lost with its node, and a later step needs them`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(
                    ["a", "b"], in: workspace, more: ["--local-cache-mount", "/c"])
                let (a, b) = (try cluster["a"], try cluster["b"])
                let context = try workspace.context(
                    """
                    FROM base AS restore
                    RUN --mount=type=cache,target=/c echo package >/c/p; touch /done
                    FROM restore AS offline
                    RUN --mount=type=cache,target=/c cp /c/p /seen
                    FROM restore AS broken
                    RUN --mount=type=cache,target=/c exit 3
                    FROM scratch
                    COPY --from=offline /seen /

                    """)
                // The export gives node a the result, and the flag above keeps the mount on node b.
                _ = try await a.command(["cordon", "a"])
                try await a.mustBuild(
                    context, base: cluster.base, ["--target", "restore", "-o", workspace.path + "/restored"])
                _ = try await a.command(["uncordon", "a"])
                try await b.crash()
                try await a.waitForMember("b", "dead")
                let result = try await a.mustBuild(context, base: cluster.base, ["-o", workspace.path + "/out"])
                #expect(result.errors.contains("running it again first"))
                #expect(try workspace.text(of: workspace.path + "/out/seen") == "package\n")
                #expect(try await a.command(["why", "echo package"]).output.contains("files in a cache mount"))
                let broken = try await a.build(context, base: cluster.base, ["--target", "broken"])
                #expect(broken.status == 1 && !broken.errors.contains("running it again first"))
            }
        }

        @Test func `a step sees what a cached stage wrote on a node that has since been killed and restarted`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (a, b) = (try cluster["a"], try cluster["b"])
                let context = try workspace.context(
                    """
                    FROM base AS restore
                    RUN --mount=type=cache,target=/c echo package >/c/p; echo >/c/tmp; touch /done
                    RUN --mount=type=cache,target=/c rm /c/tmp
                    FROM base AS offline
                    COPY --from=restore /done /
                    ARG CODE
                    RUN --mount=type=cache,target=/c echo $CODE >/c/$CODE; grep . /c/* >/seen
                    FROM scratch
                    COPY --from=offline /seen /

                    """)
                func seen(_ code: String, on node: TestNode, not other: TestNode) async throws -> String {
                    _ = try await node.command(["uncordon", node.name])
                    _ = try await node.command(["cordon", other.name])
                    let out = workspace.path + "/" + code
                    try await node.mustBuild(context, base: cluster.base, ["--build-arg", "CODE=" + code, "-o", out])
                    return try workspace.text(of: out + "/seen")
                }
                #expect(try await seen("one", on: b, not: a) == "/c/one:one\n/c/p:package\n")
                try await b.crash()
                try await b.start()
                try await b.waitForMember("a", "alive")
                try await a.waitForMember("b", "alive")
                #expect(try await seen("two", on: a, not: b) == "/c/one:one\n/c/p:package\n/c/two:two\n")
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }
    }
}
