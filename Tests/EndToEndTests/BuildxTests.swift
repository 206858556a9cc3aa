internal import Foundation
internal import RegistryFixtures
internal import Testing

/// Stock buildx as users run it: over mutual TLS, against several nodes.
extension EndToEnd {
    @Suite(.enabled(if: buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx")) struct Buildx {
        /// buildx's remote driver offers no ALPN protocol.
        @Test func `buildx builds over mutual TLS, and on another node runs only the changed step`() async throws {
            let tls = try DockerRegistry.certificates()
            defer { try? FileManager.default.removeItem(atPath: tls) }
            try await withWorkspace { workspace in
                let flags = [
                    "--tlscacert", tls + "/ca.pem", "--tlscert", tls + "/server.pem", "--tlskey", tls + "/server.key",
                ]
                let (base, key) = (
                    try await BaseImage.make(in: workspace), try await TestCluster.writeKey(in: workspace)
                )
                func run(_ arguments: [String]) async throws -> String {
                    let environment = ["BUILDX_CONFIG": workspace.path + "/buildx", "DOCKER_CONFIG": workspace.path]
                    let result = try await workspace.run([try #require(buildx)] + arguments, environment: environment)
                    try #require(result.status == 0, "\(result.errors)")
                    return result.errors
                }
                var (nodes, port) = ([TestNode](), UInt16(0))
                for name in ["a", "b", "c"] {
                    port = try DockerRegistry.freePort()
                    let address = "tcp://127.0.0.1:\(port)"
                    let seeds = nodes.isEmpty ? [] : [try await nodes[0].peerAddress()]
                    let node = try TestNode(
                        name, in: workspace, join: seeds, keyFile: key, more: flags + ["--addr", address])
                    try await node.start()
                    nodes.append(node)
                    let options = "cacert=\(tls)/ca.pem,cert=\(tls)/client.pem,key=\(tls)/client.key"
                    _ = try await run([
                        "create", "--name", name, "--driver", "remote", "--driver-opt", options, address,
                    ])
                }
                for node in nodes { try await eventually("the cluster") { try await node.status().alive.count == 3 } }

                let context = try workspace.context(
                    """
                    FROM base AS build
                    RUN echo ran:restore; echo restored >/restored
                    COPY code /
                    RUN echo ran:compile; cat /restored /code >/program
                    FROM scratch
                    COPY --from=build /program /
                    """)
                for (builder, code, steps) in [
                    ("a", "1", ["restore", "compile"]), ("b", "22", ["compile"]), ("c", "22", []),
                ] {
                    try code.write(toFile: context + "/code", atomically: true, encoding: .utf8)
                    let log = try await run(
                        ["build", "--builder", builder, "--progress", "plain", "--build-context", base.argument]
                            + ["-o", workspace.path + "/out-" + builder, context])
                    #expect(log.matches(of: /[0-9] ran:([a-z]+)\n/).map { String($0.1) } == steps)
                    #expect(try workspace.text(of: "\(workspace.path)/out-\(builder)/program") == "restored\n" + code)
                }

                for _ in 0..<3 {
                    _ = try await workspace.run(["curl", "-sk", "--noproxy", "*", "https://127.0.0.1:\(port)"])
                }
                try await eventually("a log line", state: { nodes[2].log }) {
                    nodes[2].log.contains("TLS handshake failed")
                }
                #expect(nodes[2].log.ranges(of: "peer did not return a certificate").count == 1)
            }
        }
    }
}

private let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]
