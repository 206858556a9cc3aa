internal import Foundation
internal import Testing

extension EndToEnd {
    /// `peerbuild build --dry-run`.
    @Suite struct DryRun {
        private static let dockerfile = "FROM base\nCOPY src /src\nRUN cat /src/a.c > /last\n"

        @Test func `a dry run signals and explains changes, and leaves no output or build record`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (builder, asked, base) = (cluster.nodes[0], cluster.nodes[1], cluster.base)
                let output = workspace.path + "/dry-output"
                let flags = ["--dry-run", "--exit-code", "--output", output]
                let context = try workspace.context(Self.dockerfile, ["src/a.c": "1"])
                #expect(try await asked.build(context, base: base, flags).status == 2)
                #expect(try await asked.build(context, base: base, ["--dry-run"]).status == 0)
                #expect(try await asked.command(["why"]).errors.contains("no finished build"))

                try await builder.mustBuild(context, base: base)
                let cached = try await asked.build(context, base: base, flags)
                #expect(cached.status == 0 && cached.output.contains("Nothing would run"), "\(cached)")
                #expect(try await asked.build(context, base: base, flags + ["--no-cache"]).status == 2)

                let edited = try workspace.context(Self.dockerfile, ["src/a.c": "2"])
                let changed = try await asked.build(edited, base: base, flags + ["--format", "json"])
                #expect(changed.status == 2 && changed.output.contains("\"wouldRun\":true"), "\(changed)")
                #expect(changed.output.contains("src/a.c changed"), "\(changed)")
                #expect(!FileManager.default.fileExists(atPath: output))

                let broken = try workspace.context("FROM base\nCOPY missing /\n", [:])
                #expect(try await asked.build(broken, base: base, flags).status == 1)
                for wrong in [["--exit-code"], ["--dry-run", "--check"], ["--dry-run", "--detach"]] {
                    #expect(try await asked.build(context, base: base, wrong).status == 64)
                }
            }
        }
    }
}
