internal import Foundation
internal import Testing

/// A `COPY` writes only a manifest.
extension EndToEnd {
    @Suite struct LargeCopies {
        private static let dockerfile = """
            FROM base AS files
            RUN mkdir -p /tree/in && cd /tree/in && for n in $(seq 1200); do echo $n > f$n; done
            FROM scratch
            COPY --from=files /tree /tree
            """

        @Test(arguments: ["same node", "peer", "crash"])
        func `the next build finds all files, and runs no step`(kind: String) async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (context, output) = (try workspace.context(Self.dockerfile), workspace.path + "/out")
                try await cluster["a"].mustBuild(context, base: cluster.base, ["-o", "type=cacheonly"])
                try await workspace.check([TestNode.binary(), "store", "verify", "--root", cluster["a"].root])
                if kind == "crash" {
                    try await cluster["a"].crash()
                    try await cluster["a"].start()
                }
                let before = try await cluster.executions()
                try await cluster[kind == "peer" ? "b" : "a"].mustBuild(context, base: cluster.base, ["-o", output])
                #expect(try await cluster.executions() == before)
                for number in 1...1_200 {
                    #expect(try workspace.text(of: "\(output)/tree/in/f\(number)") == "\(number)\n")
                }
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test func `a prune directly after the build removes the copy and its source`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let node = try cluster["a"]
                try await node.mustBuild(
                    workspace.context(Self.dockerfile), base: cluster.base, ["-o", "type=cacheonly"])
                #expect(try await node.command(["prune", "--all"]).status == 0)
                #expect(
                    try await workspace.check([
                        "find", node.root + "/snapshots/files", node.root + "/snapshots/unpacked", "-type", "f",
                    ]) == "")
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }
    }
}
