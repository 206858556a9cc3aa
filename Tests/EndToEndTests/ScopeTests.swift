internal import Foundation
internal import RegistryFixtures
internal import Testing

/// Cache scopes as teams use them: with stock buildx over mutual TLS.
extension EndToEnd {
    @Suite(.enabled(if: buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx"), SharedTeams())
    struct Scopes {
        private let teams: Teams
        /// A project that no other test builds, and the output of its first build on the main branch.
        private let context: String
        private let main: String

        init() async throws {
            teams = try #require(Teams.current)
            context = try teams.makeProject()
            main = try await teams.output(of: context, by: "main")
        }

        @Test func `a build is hidden from pull requests and from other teams`() async throws {
            // These clients have no builds of their own to see.
            try await teams.issueCertificate("new-pr", scope: "shop/main/pr-8")
            try await teams.issueCertificate("new-team", scope: "wiki/main")
            for (client, isVisible) in [("main", true), ("new-pr", false), ("new-team", false)] {
                let explained = try await teams.workspace.run(teams.command(["explain"], by: client))
                #expect((explained.status == 0) == isVisible, "\(client): \(explained.errors)")
                let repeats = try await teams.workspace.check(teams.command(["why", "--repeats"], by: client))
                #expect(repeats.contains(" 0 builds") != isVisible, "\(client): \(repeats)")
                let status = try await teams.workspace.check(teams.command(["status", "--format", "json"], by: client))
                #expect(status.contains("shop") == isVisible, "\(client): \(status)")
            }
        }

        @Test func `a pull request starts with main's cache, and another team does not`() async throws {
            let executed = try await teams.executions()
            #expect(try await teams.output(of: context, by: "pr") == main)
            #expect(try await teams.executions() == executed)
            #expect(try await teams.output(of: context, by: "blog").prefix(36) != main.prefix(36))
        }

        @Test func `a pull request does not get a result that main made with a secret`() async throws {
            let secret = "id=key,src=" + (try teams.workspace.write("marker", to: "secret"))
            let target = ["--target", "signed"]
            #expect(try await teams.output(of: context, by: "main", target + ["--secret", secret]) == "marker")
            let unsigned = try await teams.build(context, by: "pr", target)
            #expect(unsigned.status != 0)
            #expect(unsigned.errors.contains("secret key"), "\(unsigned.errors)")
        }

        @Test func `a pull request cannot choose main's scope`() async throws {
            let widened = try await teams.build(context, by: "pr", ["--build-arg", "PEERBUILD_SCOPE=shop/main"])
            #expect(widened.status != 0)
            #expect(widened.errors.contains("outside the client's scope"), "\(widened.errors)")
        }

        @Test func `a pull request cannot change main's cache`() async throws {
            // It runs a changed step on main's earlier result, and then replaces both for itself.
            try "22".write(toFile: context + "/code", atomically: true, encoding: .utf8)
            let changed = try await teams.output(of: context, by: "pr")
            #expect(changed.prefix(36) == main.prefix(36))
            #expect(try await teams.output(of: context, by: "pr", ["--no-cache"]).prefix(36) != main.prefix(36))
            let merged = try await teams.output(of: context, by: "main")
            #expect(merged.prefix(36) == main.prefix(36))
            #expect(merged != changed)
            try "1".write(toFile: context + "/code", atomically: true, encoding: .utf8)
            let executed = try await teams.executions()
            #expect(try await teams.output(of: context, by: "main") == main)
            #expect(try await teams.executions() == executed)
        }
    }
}

/// Starts `Teams` once for all tests of a suite.
private struct SharedTeams: SuiteTrait, TestScoping {
    func provideScope(
        for test: Test, testCase: Test.Case?, performing function: @concurrent @Sendable () async throws -> Void
    ) async throws {
        try await withWorkspace { workspace in
            try await Teams.$current.withValue(try await Teams(in: workspace)) { try await function() }
        }
    }
}

/// A cluster with the clients `main`, `pr` and `blog`, each of which uses another node.
private struct Teams: Sendable {
    @TaskLocal static var current: Teams?

    let workspace: Workspace
    private let peerbuild: String
    private let base: BaseImage
    private var nodes: [TestNode] = []
    private var addresses: [String] = []
    private var authority: String { workspace.path + "/ca" }

    init(in workspace: Workspace) async throws {
        self.workspace = workspace
        peerbuild = try TestNode.binary()
        base = try await BaseImage.make(in: workspace)
        try await workspace.check([peerbuild, "cert", "init", "127.0.0.1", "--ca-dir", authority])
        let key = try await TestCluster.writeKey(in: workspace)
        for (name, scope) in [("main", "shop/main"), ("pr", "shop/main/pr-7"), ("blog", "blog/main")] {
            let address = "tcp://127.0.0.1:\(try DockerRegistry.freePort())"
            let node = try TestNode(
                "node-" + name, in: workspace, join: nodes.isEmpty ? [] : [try await nodes[0].peerAddress()],
                keyFile: key, more: Self.tlsFlags(authority + "/node") + ["--addr", address])
            try await node.start()
            nodes.append(node)
            addresses.append(address)
            try await issueCertificate(name, scope: scope)
            let files = workspace.path + "/" + name
            let options = "cacert=\(files)/ca.pem,cert=\(files)/cert.pem,key=\(files)/key.pem"
            let created = try await runBuildx([
                "create", "--name", name, "--driver", "remote", "--driver-opt", options, address,
            ])
            try #require(created.status == 0, "\(created.errors)")
        }
        for node in nodes { try await eventually("the cluster") { try await node.status().alive.count == 3 } }
    }

    func issueCertificate(_ client: String, scope: String) async throws {
        try await workspace.check(
            [peerbuild, "cert", "issue", "--name", client, "--role", "build", "--scope", scope, "--ttl", "1h"]
                + ["--out", workspace.path + "/" + client, "--addr", addresses[addresses.count - 1]]
                + ["--ca-dir", authority])
    }

    /// Returns a context whose steps have never run; the output of each differs in every run.
    func makeProject() throws -> String {
        try workspace.context(
            """
            FROM base AS build
            RUN : \(UUID().uuidString); cat /proc/sys/kernel/random/uuid >/restored
            COPY code /
            RUN cat /restored /code /proc/sys/kernel/random/uuid >/o
            FROM build AS sign
            RUN --mount=type=secret,id=key,required cp /run/secrets/key /o
            FROM scratch AS signed
            COPY --from=sign /o /
            FROM scratch
            COPY --from=build /o /
            """, ["code": "1"])
    }

    /// Returns a `peerbuild` command at the node of `main`.
    func command(_ arguments: [String], by client: String) -> [String] {
        [peerbuild] + arguments + ["--addr", addresses[0]] + Self.tlsFlags(workspace.path + "/" + client)
    }

    func build(_ context: String, by client: String, _ flags: [String]) async throws -> Command.Result {
        try await runBuildx(
            ["build", "--builder", client, "--progress", "plain", "--build-context", base.argument]
                + ["-o", workspace.path + "/out", context] + flags)
    }

    /// Runs a build that must succeed, and returns the file that it made.
    func output(of context: String, by client: String, _ flags: [String] = []) async throws -> String {
        try? FileManager.default.removeItem(atPath: workspace.path + "/out")
        let result = try await build(context, by: client, flags)
        try #require(result.status == 0, "\(result.errors)")
        return try workspace.text(of: workspace.path + "/out/o")
    }

    func executions() async throws -> Int {
        var sum = 0
        for node in nodes { sum += try await node.status().counters.verticesExecuted }
        return sum
    }

    private func runBuildx(_ arguments: [String]) async throws -> Command.Result {
        let environment = ["BUILDX_CONFIG": workspace.path + "/buildx", "DOCKER_CONFIG": workspace.path]
        return try await workspace.run([try #require(buildx)] + arguments, environment: environment)
    }

    private static func tlsFlags(_ files: String) -> [String] {
        ["--tlscacert", files + "/ca.pem", "--tlscert", files + "/cert.pem", "--tlskey", files + "/key.pem"]
    }
}

private let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]
