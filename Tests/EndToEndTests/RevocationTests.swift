internal import Foundation
internal import RegistryFixtures
internal import Testing

/// Revocations across restarts, and what has read revoked data.
extension EndToEnd {
    @Suite struct Revocations {
        private static func flags(_ directory: String) -> [String] {
            [("tlscacert", "ca"), ("tlscert", "cert"), ("tlskey", "key")].flatMap {
                ["--\($0)", "\(directory)/\($1).pem"]
            }
        }

        @Test func `a node without its root and its members waits, and then still refuses a revoked client`()
            async throws
        {
            try await withWorkspace { workspace in
                let peerbuild: String = try TestNode.binary()
                let authority: [String] = ["--ca-dir", workspace.path + "/ca"]
                let address: [String] = ["--addr", "tcp://127.0.0.1:\(try DockerRegistry.freePort())"]
                try await workspace.check([peerbuild, "cert", "init", "127.0.0.1"] + authority)
                for name in ["ci", "other"] {
                    let issue: [String] = ["cert", "issue", "--name", name, "--role", "read"]
                    try await workspace.check([peerbuild] + issue + ["--out", "\(workspace.path)/\(name)"] + authority)
                }
                let key: String = try await TestCluster.writeKey(in: workspace)
                let node: TestNode = try TestNode(
                    "a", in: workspace, keyFile: key, more: Self.flags(workspace.path + "/ca/node") + address)
                try await node.start()
                let other: TestNode = try TestNode(
                    "b", in: workspace, join: [try await node.peerAddress()], keyFile: key)
                try await other.start()
                try await other.waitForMember("a", "alive")
                try await node.waitForMember("b", "alive")
                #expect(try await other.command(["cert", "revoke", "ci"]).status == 0)
                try await other.crash()
                try await node.stop()
                try FileManager.default.removeItem(atPath: node.root)
                try await node.start()

                func status(as name: String) async throws -> Command.Result {
                    try await workspace.run([peerbuild, "status"] + address + Self.flags("\(workspace.path)/\(name)"))
                }
                let refused: Command.Result = try await status(as: "other")
                #expect(refused.errors.contains("peerbuild resume --root \(node.root)"), "\(refused)")
                try await workspace.check([peerbuild, "resume", "--root", node.root])
                #expect(try await status(as: "other").status == 0)
                #expect(try await status(as: "ci").errors.contains("is revoked"))
            }
        }

        @Test func `what an honest build has imported from a remote cache is revoked with its writer`() async throws {
            try await withWorkspace { workspace in
                let cluster: TestCluster = try await TestCluster.start(["a"], in: workspace)
                let node: TestNode = try cluster["a"]
                let context: String = try workspace.context(
                    "FROM base\nRUN cat /proc/sys/kernel/random/uuid >/id\nFROM scratch\nCOPY --from=0 /id /\n")
                func build(_ flags: [String]) async throws -> String {
                    try await node.mustBuild(context, base: cluster.base, flags + ["--output", context + ".out"])
                    return try workspace.text(of: context + ".out/id")
                }
                let cache: String = workspace.path + "/cache"
                let planted: String = try await build([
                    "--scope", "a", "--cache-to", "type=local,mode=max,dest=" + cache,
                ])
                #expect(try await build(["--scope", "b", "--cache-from", "type=local,src=" + cache]) == planted)
                #expect(try await node.command(["cache", "revoke", "--identity", "writer*"]).status != 0)
                #expect(try await node.command(["cache", "revoke", "--identity", "writer"]).status == 0)
                #expect(try await build(["--scope", "b"]) != planted)
            }
        }
    }
}
