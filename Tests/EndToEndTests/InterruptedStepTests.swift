internal import Foundation
internal import Glibc
internal import Testing

/// What a step that does not reach its end leaves in its cache mounts.
extension EndToEnd {
    @Suite struct InterruptedSteps {
        private static let run: String = "RUN --mount=type=cache,target=/c --mount=type=cache,target=/single"

        @Test(arguments: ["crash", "memory", "client"])
        func `only the client's own interrupt leaves half a file, and a single-branch mount keeps its complete state`(
            cause: String
        ) async throws {
            try await withWorkspace { workspace in
                let flags: [String] = ["--single-branch-cache-mount", "/single", "--step-memory-total", "100MB"]
                let cluster: TestCluster = try await TestCluster.start(["a"], in: workspace, more: flags)
                let node: TestNode = try cluster["a"]
                let rest: String = cause == "memory" ? "dd if=/dev/zero of=/dev/null bs=300M count=1" : "sleep 1000"
                let writer: String = try workspace.context(
                    """
                    FROM base
                    \(Self.run) touch /single/whole
                    \(Self.run) touch /c/half /single/half; echo begun; \(rest)

                    """)
                let build: Command = try node.startBuild(writer, base: cluster.base)
                try await eventually("the step runs", within: 60, state: { build.errors }) {
                    build.errors.contains(" begun\n")
                }
                if cause == "client" { build.send(SIGINT) }
                if cause == "crash" { try await node.crash() }
                #expect(try await build.end(within: 60).status != 0)
                if cause == "crash" { try await node.start() }

                let reader: String = try workspace.context(
                    "FROM base AS read\n\(Self.run) find /c /single -type f >/seen\nFROM scratch\nCOPY --from=read /seen /\n"
                )
                try await node.mustBuild(reader, base: cluster.base, ["-o", workspace.path + "/out"])
                let seen: String = try workspace.text(of: workspace.path + "/out/seen")
                #expect(seen == (cause == "client" ? "/c/half\n" : "") + "/single/whole\n")
            }
        }
    }
}
