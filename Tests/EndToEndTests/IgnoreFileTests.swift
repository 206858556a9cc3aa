internal import Foundation
internal import Testing

extension EndToEnd {
    @Suite struct IgnoreFiles {
        @Test func `an ignore file that is a broken link fails the build, and a working link applies`() async throws {
            try await withWorkspace { workspace in
                let cluster: TestCluster = try await TestCluster.start(["a"], in: workspace)
                try workspace.write("key\n", to: "outside")
                let links: [(name: String, target: String)] = [
                    (".dockerignore", "../outside"), (".dockerignore", "../.dockerignore"),
                    ("Dockerfile.dockerignore", "missing"), (".dockerignore", "rules"),
                ]
                for link in links {
                    let context: String = try workspace.context(
                        "FROM scratch\nCOPY . /\n", ["key": "marker", "rules": "key\n"])
                    try FileManager.default.createSymbolicLink(
                        atPath: context + "/" + link.name, withDestinationPath: link.target)
                    let result: Command.Result = try await cluster["a"].build(
                        context, base: cluster.base, ["--output", context + ".out"])
                    #expect(result.status == (link.target == "rules" ? 0 : 1), "\(result)")
                    #expect(!FileManager.default.fileExists(atPath: context + ".out/key"))
                }
            }
        }
    }
}
