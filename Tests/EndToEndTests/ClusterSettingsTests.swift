internal import Foundation
internal import RegistryFixtures
internal import RemoteCache
internal import StepFixtures
internal import Testing

extension TestNode {
    /// Runs `peerbuild config apply` with a text.
    func apply(_ text: String, in workspace: Workspace, _ more: [String] = []) async throws -> Command.Result {
        try await command(["config", "apply", try workspace.write(text, to: "\(UUID().uuidString).toml")] + more)
    }

    func settings() async throws -> String { try await command(["config", "show"]).output }
}

/// `peerbuild config`.
extension EndToEnd {
    @Suite struct ClusterSettings {
        @Test func `a mirror takes effect at all nodes, a running build keeps its own, and a returning node has it`()
            async throws
        {
            let registry = try await DockerRegistry.start()
            defer { registry.stop() }
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b", "c"], in: workspace)
                let (a, b, c) = (try cluster["a"], try cluster["b"], try cluster["c"])
                try await a.mustBuild(
                    try workspace.context("FROM base"), base: cluster.base, ["--push", "-t", registry.host + "/tool"])
                let context = try workspace.context("FROM closed.invalid/tool\nRUN true")
                let mirror = "[registry.\"closed.invalid\"]\nmirrors = [\"\(registry.host)\"]\n"
                try await c.stop()

                let applied = try await a.apply(mirror, in: workspace)
                #expect(applied.output == "+ registry.\"closed.invalid\".mirrors = \(registry.host)\n", "\(applied)")
                #expect(applied.errors.contains("Version 1 is in effect on 2 nodes"))
                try await b.mustBuild(context, base: cluster.base)
                try await c.start()
                try await c.mustBuild(context, base: cluster.base)
                try await cluster.waitUntilComplete()

                // The second step and the push start under settings that would refuse both.
                let slow = try workspace.context(
                    "FROM closed.invalid/tool\nRUN echo begun; \(StepPause.command); true\nRUN sleep 2")
                let build = try b.startBuild(slow, base: cluster.base, ["--push", "-t", registry.host + "/kept"])
                try await eventually("the step runs", state: { build.errors }) { build.errors.contains(" begun\n") }
                let strict =
                    "[scope.\"/\"]\nstep-timeout = \"1s\"\negress-deny = [\"*\"]\nconstraints = [\"no=node\"]\n"
                #expect(try await c.apply(strict, in: workspace).status == 0)
                let kept = try await workspace.resumeSteps(of: build)
                #expect(kept.status == 0, "\(kept)")
                #expect(
                    try await b.build(try workspace.context("FROM base\nRUN echo new"), base: cluster.base).status == 1)

                #expect(try await a.apply("[cluster]\nslots = 1", in: workspace).status == 64)
                #expect(try await a.apply("# nothing", in: workspace).status == 64)
                #expect(try await a.apply(mirror, in: workspace, ["--dry-run"]).status == 0)
                #expect(try await b.settings() == strict)
                #expect(
                    try await b.command(["config", "restore"]).errors.contains("Version 3 is in effect on 3 nodes"))
                #expect(try await c.settings() == mirror)
                #expect(try await a.apply(mirror, in: workspace).errors.contains("No value differs. Version 3 is"))
                #expect(b.log.contains(/outcome=applied remote=uid:0.*target=settings:3.*audit/))
            }
        }

        @Test func `a node that differs is named with the key, and one that objects stops a change`() async throws {
            try await withWorkspace { workspace in
                let own = try workspace.write("[scope.\"shop\"]\nslots = 1\n", to: "own.toml")
                let cluster = try await TestCluster.start(["a", "b"], in: workspace, more: ["--config", own])
                let a = try cluster["a"]
                let (api, http) = (try DockerRegistry.freePort(), try DockerRegistry.freePort())
                let c = try TestNode(
                    "c", in: workspace, join: [try await a.peerAddress()], keyFile: workspace.path + "/key",
                    more: ["--addr", "tcp://127.0.0.1:\(api)", "--http", "127.0.0.1:\(http)"])
                try await c.start()
                try await eventually("a names c") {
                    try await a.status().conditions(of: "c").contains("settings-differ")
                }
                for command in ["status", "doctor"] {
                    let output = try await a.command([command, "--format", "json"]).output
                    #expect(output.contains(#"differs from the other nodes in scope.\"shop\".slots"#), "\(output)")
                }
                try await eventually("c has the metric") {
                    try await workspace.check(["curl", "-s", "http://127.0.0.1:\(http)/metrics"]).contains(
                        #"peerbuild_setting_differs{key="scope.*.slots"} 1"#)
                }

                let refused = try await a.apply("roles.admin = [\"CN=ops\"]", in: workspace)
                #expect(refused.errors.contains("node c: [roles] cannot apply"), "\(refused)")
                #expect(try await a.settings() == "")

                let applied = try await a.apply("[scope.\"shop\"]\nmax-used-space = \"1GB\"", in: workspace)
                #expect(applied.errors.contains("nodes a, b: it replaces the node's own scope"), "\(applied)")
                #expect(applied.errors.contains("deletes cache"))
                #expect(try await !a.status().conditions(of: "c").contains("settings-differ"))
            }
        }

        @Test func `a node that cannot use the settings runs no step for its peers`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace, slots: 0)
                let a = try cluster["a"]
                #expect(try await a.apply("roles.admin = [\"CN=ops\"]", in: workspace).status == 0)
                let b = try TestNode(
                    "b", in: workspace, join: [try await a.peerAddress()], keyFile: workspace.path + "/key",
                    more: ["--addr", "tcp://127.0.0.1:\(try DockerRegistry.freePort())"])
                try await b.start()
                try await a.waitForMember("b", "alive", within: 60)
                let built = try await a.build(try workspace.context("FROM base\nRUN true"), base: cluster.base)
                #expect(built.errors.contains("node b cannot use the cluster's settings"), "\(built)")
            }
        }

        @Test func `roles apply from the next call, and a change that locks its author out is refused`() async throws {
            try await withWorkspace { workspace in
                let certificates = try await TestCertificates.make("external", in: workspace)
                let address = "tcp://127.0.0.1:\(try DockerRegistry.freePort())"
                let node = try TestNode(
                    "a", in: workspace, keyFile: nil, more: ["--addr", address] + certificates.flags(of: "node"))
                try await node.start()
                func remote(_ arguments: [String]) async throws -> Command.Result {
                    try await workspace.run(
                        [try TestNode.binary()] + arguments + ["--addr", address, "--tlsservername", "localhost"]
                            + certificates.flags(of: "client"))
                }
                let lockout = try workspace.write("roles.admin = [\"CN=other\"]", to: "lockout.toml")
                #expect(try await remote(["config", "apply", lockout]).errors.contains("needs the role admin"))
                #expect(try await node.apply("roles.admin = [\"CN=*\"]", in: workspace).status == 0)
                #expect(
                    try await remote(["config", "apply", lockout]).errors.contains(
                        "would no longer be an administrator"))
                #expect(try await remote(["config", "show"]).output == "roles.admin = [\"CN=*\"]")
            }
        }

        @Test func `of two changes across a partition, one wins everywhere and the other is reported`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace, namespaces: true)
                let network = try #require(cluster.network)
                try await network.cut(["a"], from: ["b"])
                for (node, other) in zip(cluster.nodes, ["b", "a"]) {
                    try await node.waitForMember(other, "dead", within: 60)
                }
                for (node, hours) in zip(cluster.nodes, 1...) {
                    #expect(try await node.apply("steps.cache-ttl = \"\(hours)h\"", in: workspace).status == 0)
                }
                try await network.heal()
                for node in cluster.nodes {
                    try await eventually("\(node.name) reports the loser") {
                        try await node.command(["status", "--format", "json"]).output.contains(
                            "has lost to the concurrent version 1")
                    }
                }
                #expect(try await cluster["a"].settings() == cluster["b"].settings())
            }
        }

        @Test(.enabled(if: TestBucket.Server.minio.executable != nil))
        func `the bucket gives the settings back to a pool with the cluster's key, and to no other`() async throws {
            try await TestBucket.with { bucket in
                let workspace = bucket.workspace
                func start(_ name: String, keyFile: String) async throws -> TestNode {
                    let node = try TestNode(name, in: workspace, keyFile: keyFile, environment: bucket.environment)
                    try await node.start()
                    return node
                }
                let first = try await start(
                    "first", keyFile: try await TestCluster.writeKey(in: workspace, as: "cluster-key"))
                let text = "[registry.\"docker.io\"]\nmirrors = [\"private-mirror.example\"]\n"
                #expect(try await first.apply(text, in: workspace).status == 0)
                #expect(try await first.command(["keys", "rotate", "--out", workspace.path + "/new-key"]).status == 0)
                try await first.crash()

                let otherKey = try await TestCluster.writeKey(in: workspace, as: "other-key")
                let other = try await start("other", keyFile: otherKey)
                #expect(try await other.settings() == "")
                let build = ["build", try workspace.context("FROM scratch\nCOPY Dockerfile /")]
                var again = first
                try await bucket.withOutage {
                    again = try await start("again", keyFile: workspace.path + "/new-key")
                    let refused = try await again.command(build)
                    #expect(refused.errors.contains("does not know the cluster's settings"), "\(refused)")

                    // A cluster that is known to have no settings restarts and grows without its bucket.
                    try await other.stop()
                    try await other.start()
                    let added = try TestNode(
                        "added", in: workspace, join: [try await other.peerAddress()], keyFile: otherKey,
                        environment: bucket.environment)
                    try await added.start()
                    #expect(try await added.command(build).status == 0)
                }
                try await eventually("the node reads the bucket", within: 120) {
                    _ = try await again.command(["doctor"])
                    return try await again.command(build).status == 0
                }
                #expect(try await again.settings() == text)
                for object in try await bucket.objects() {
                    #expect(try await !bucket.read(object).contains(Array("private-mirror".utf8)))
                }

                try await again.crash()
                for object in try await bucket.objects() where object.name.hasPrefix("settings/") {
                    try await bucket.write(bucket.read(object).dropLast(), to: object.name)
                }
                let last = try await start("last", keyFile: workspace.path + "/new-key")
                #expect(try await last.command(build).errors.contains("does not know the cluster's settings"))
                #expect(try await last.apply(text, in: workspace).status == 0)
                try await last.crash()
                #expect(try await start("healed", keyFile: workspace.path + "/new-key").settings() == text)
            }
        }
    }
}
