internal import Foundation
internal import RegistryFixtures
internal import Testing

/// Cache scopes as teams use them: with stock buildx over mutual TLS.
extension EndToEnd {
    @Suite(.enabled(if: buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx")) struct Scopes {
        /// The output of each step differs in every run.
        private static let dockerfile = """
            FROM base AS build
            RUN cat /proc/sys/kernel/random/uuid >/restored
            COPY code /
            RUN cat /restored /code /proc/sys/kernel/random/uuid >/o
            FROM build AS sign
            RUN --mount=type=secret,id=key,required cp /run/secrets/key /o
            FROM scratch AS signed
            COPY --from=sign /o /
            FROM scratch
            COPY --from=build /o /
            """

        @Test func `a pull request starts with main's cache and cannot change it, and teams share none`() async throws {
            try await withWorkspace { workspace in
                let (peerbuild, program, path) = (try TestNode.binary(), try #require(buildx), workspace.path)
                let environment = ["BUILDX_CONFIG": path + "/buildx", "DOCKER_CONFIG": path]
                let (ca, tls) = (["--ca-dir", path + "/ca"], path + "/ca/node")
                try await workspace.check([peerbuild, "cert", "init", "127.0.0.1"] + ca)
                let base = try await BaseImage.make(in: workspace)
                let key = try await TestCluster.writeKey(in: workspace)
                var (nodes, addresses) = ([TestNode](), [String]())
                // Each client uses another node.
                for (name, scope) in [("main", "shop/main"), ("pr", "shop/main/pr-7"), ("blog", "blog/main")] {
                    let address = "tcp://127.0.0.1:\(try DockerRegistry.freePort())"
                    let node = try TestNode(
                        "node-" + name, in: workspace, join: nodes.isEmpty ? [] : [try await nodes[0].peerAddress()],
                        keyFile: key,
                        more: ["--tlscacert", tls + "/ca.pem", "--tlscert", tls + "/cert.pem"]
                            + ["--tlskey", tls + "/key.pem", "--addr", address])
                    try await node.start()
                    nodes.append(node)
                    addresses.append(address)
                    let out = path + "/" + name
                    let issue = ["cert", "issue", "--name", name, "--role", "build", "--scope", scope, "--ttl", "1h"]
                    try await workspace.check([peerbuild] + issue + ["--out", out, "--addr", address] + ca)
                    let options = "cacert=\(out)/ca.pem,cert=\(out)/cert.pem,key=\(out)/key.pem"
                    let created = try await workspace.run(
                        [program, "create", "--name", name, "--driver", "remote", "--driver-opt", options, address],
                        environment: environment)
                    try #require(created.status == 0, "\(created.errors)")
                }
                for node in nodes { try await eventually("the cluster") { try await node.status().alive.count == 3 } }

                let context = try workspace.context(Self.dockerfile, ["code": "1"])
                func run(_ client: String, _ flags: [String]) async throws -> Command.Result {
                    try await workspace.run(
                        [program, "build", "--builder", client, "--progress", "plain"]
                            + ["--build-context", base.argument, "-o", path + "/out", context] + flags,
                        environment: environment)
                }
                func output(_ client: String, _ flags: String...) async throws -> String {
                    try? FileManager.default.removeItem(atPath: path + "/out")
                    let result = try await run(client, flags)
                    try #require(result.status == 0, "\(result.errors)")
                    return try workspace.text(of: path + "/out/o")
                }
                func executions() async throws -> Int {
                    var sum = 0
                    for node in nodes { sum += try await node.status().counters.verticesExecuted }
                    return sum
                }

                let main = try await output("main")
                for name in ["main", "pr", "blog"] {
                    let files = path + "/" + name
                    let flags =
                        ["--addr", addresses[0], "--tlscacert", files + "/ca.pem", "--tlscert", files + "/cert.pem"]
                        + ["--tlskey", files + "/key.pem"]
                    let explained = try await workspace.run([peerbuild, "explain"] + flags)
                    #expect((explained.status == 0) == (name == "main"), "\(explained.errors)")
                    let status = try await workspace.check([peerbuild, "status", "--format", "json"] + flags)
                    #expect(status.contains("shop") == (name == "main"))
                }
                var executed = try await executions()
                #expect(try await output("pr") == main)
                #expect(try await executions() == executed)
                #expect(try await output("blog").prefix(36) != main.prefix(36))

                let secret = "id=key,src=" + (try workspace.write("marker", to: "secret"))
                #expect(try await output("main", "--target", "signed", "--secret", secret) == "marker")
                let unsigned = try await run("pr", ["--target", "signed"])
                #expect(unsigned.status != 0 && unsigned.errors.contains("secret key"), "\(unsigned.errors)")
                let widened = try await run("pr", ["--build-arg", "PEERBUILD_SCOPE=shop/main"])
                #expect(widened.status != 0 && widened.errors.contains("outside the client's scope"))

                // The pull request runs a changed step on main's earlier result, and then replaces both for itself.
                try "22".write(toFile: context + "/code", atomically: true, encoding: .utf8)
                let changed = try await output("pr")
                #expect(changed.prefix(36) == main.prefix(36))
                #expect(try await output("pr", "--no-cache").prefix(36) != main.prefix(36))
                let merged = try await output("main")
                #expect(merged.prefix(36) == main.prefix(36) && merged != changed)
                try "1".write(toFile: context + "/code", atomically: true, encoding: .utf8)
                executed = try await executions()
                #expect(try await output("main") == main)
                #expect(try await executions() == executed)
            }
        }
    }
}

private let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]
