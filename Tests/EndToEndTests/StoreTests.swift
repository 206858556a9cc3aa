internal import Foundation
internal import Testing

/// Layer retention and the repair of corrupt layers.
extension EndToEnd {
    @Suite struct Stores {
        private static let large = "RUN head -c 20000000 /dev/urandom > /large"
        private static let largeBytes = 20_000_000
        private static let sum = "RUN sha256sum /large > /sum"

        @Test func `store verify finds a corrupt layer, and after --repair only the bad chunk is fetched`() async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace, namespaces: true)
                let (a, b) = (try cluster["a"], try cluster["b"])
                let context = try workspace.context("FROM base\n\(Self.large)\n")
                try await a.mustBuild(context, base: cluster.base)
                try await b.mustBuild(
                    context, base: cluster.base, ["-o", "type=local,dest=\(workspace.path)/first"])
                let clean = try await Self.verify(b, workspace)
                #expect(clean.status == 0 && clean.output.hasSuffix("layers, 0 damaged\n"), "\(clean)")

                let file = try Self.file(of: b)
                try await workspace.check([
                    "sh", "-c", "printf DAMAGE | dd of=\(file) bs=1 seek=7000000 conv=notrunc status=none",
                ])
                let damaged = try await Self.verify(b, workspace)
                #expect(damaged.status == 1 && damaged.output.contains("/large: its content differs"), "\(damaged)")
                let refused = try await Self.verify(b, workspace, ["--repair"])
                #expect(refused.status == 1 && refused.errors.contains("stop it before --repair"), "\(refused)")

                try await b.stop()
                let repaired = try await Self.verify(b, workspace, ["--repair"])
                #expect(repaired.status == 1 && repaired.output.contains("1 damaged"), "\(repaired)")
                try await b.start()
                try await b.waitForMember("a", "alive")
                try await b.drain([a])
                let tree = workspace.path + "/tree"
                try await b.mustBuild(
                    try workspace.context("FROM base\n\(Self.large)\n\(Self.sum)\n"), base: cluster.base,
                    ["-o", "type=local,dest=\(tree)"])
                let expected = try await workspace.check(["sha256sum", workspace.path + "/first/large"]).prefix(64)
                #expect(try workspace.text(of: tree + "/sum").prefix(64) == expected)
                let counters = try await b.status().counters
                // One chunk of at most 256 KiB.
                #expect(counters.layerBytesPulled <= 262_144, "\(counters)")
                #expect(counters.layerBytesResumed >= Self.largeBytes - 262_144, "\(counters)")
                #expect(try await Self.verify(b, workspace).status == 0)
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test(arguments: ["true", "false"])
        func `a prune right after a build frees its layers on every node`(lastCommand: String) async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b", "c"], in: workspace, slots: 1)
                let a = try cluster["a"]
                try await a.drain([a])
                let context = try workspace.context(
                    """
                    FROM base AS left
                    RUN sleep 1; echo left > /left
                    FROM base AS right
                    RUN sleep 1; echo right > /right
                    FROM left
                    COPY --from=right /right /right
                    RUN \(lastCommand)
                    """)
                // The later builds lease the results by looking them up.
                for node in cluster.nodes {
                    let output = ["-o", "type=local,dest=\(workspace.path)/tree-\(node.name)"]
                    let result = try await node.build(context, base: cluster.base, output)
                    #expect((result.status == 0) == (lastCommand == "true"), "\(result.errors)")
                }
                #expect(try await a.command(["prune", "--all"]).status == 0)
                for node in cluster.nodes {
                    let layers = try FileManager.default.contentsOfDirectory(atPath: node.root + "/snapshots/layers")
                    #expect(layers.isEmpty, "\(node.name)")
                }
            }
        }

        @Test func `a prune on a holder keeps the layers that it is serving`() async throws {
            try await withWorkspace { workspace in
                // The pull must outlast the prune, which takes seconds on a busy machine.
                let cluster = try await Self.start(["a", "b"], rate: "1MB", in: workspace)
                let (a, b) = (try cluster["a"], try cluster["b"])
                try await a.mustBuild(try workspace.context("FROM base\n\(Self.large)\n"), base: cluster.base)
                try await b.drain([a])
                let build = try b.startBuild(
                    try workspace.context("FROM base\n\(Self.large)\n\(Self.sum)\n"), base: cluster.base)
                try await Self.waitForBytes(Self.largeBytes / 4, at: b, build)
                let file = try Self.file(of: a)
                try await Self.prune(a)
                #expect(FileManager.default.fileExists(atPath: file))
                try await Self.expectOnly(Self.sum, build, b)
                // Nothing else pinned the layer, so it is evicted once its lease expires.
                try await eventually("the layer is collected", within: 45, state: { a.log }) {
                    try await Self.prune(a)
                    return !FileManager.default.fileExists(atPath: file)
                }
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test func `layers that a long pull still needs stay leased`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await Self.start(["a", "b"], rate: "400KB", in: workspace)
                let (a, b) = (try cluster["a"], try cluster["b"])
                let second = "RUN head -c 100000 /dev/urandom > /second"
                let steps = "FROM base\n\(Self.large)\n\(second)\n"
                try await a.mustBuild(try workspace.context(steps), base: cluster.base)
                try await b.drain([a])
                let build = try b.startBuild(try workspace.context(steps + Self.sum + "\n"), base: cluster.base)
                // A lease lasts 30 s. This takes longer, even with the rate limit's initial burst.
                try await Self.waitForBytes(16_000_000, at: b, build)
                try await Self.prune(a)
                try await Self.expectOnly(Self.sum, build, b)
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test func `store verify --repair lists every layer that shares a damaged file`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let node = try cluster["a"]
                let copies = "FROM scratch\nCOPY --from=0 /large /one\nCOPY --from=0 /large /two\n"
                try await node.mustBuild(
                    workspace.context("FROM base\nRUN head -c 100000 /dev/urandom >/large\n" + copies),
                    base: cluster.base)
                try await node.stop()
                for file in try ["large", "one", "two"].flatMap(node.storedFiles) {
                    try await workspace.check(["sh", "-c", "printf DAMAGE | dd of=\(file) conv=notrunc status=none"])
                }
                for more in [[], ["--repair"]] {
                    let result = try await Self.verify(node, workspace, more)
                    #expect(result.status == 1 && result.output.hasSuffix("layers, 3 damaged\n"), "\(result)")
                }
                #expect(try await Self.verify(node, workspace).status == 0)
            }
        }

        // MARK: Helpers

        private static func start(
            _ names: [String], rate: String, in workspace: Workspace
        ) async throws -> TestCluster {
            let file = try workspace.write("[transfer]\nrate-limit = \"\(rate)\"\n", to: "config.toml")
            return try await TestCluster.start(names, in: workspace, namespaces: true, more: ["--config", file])
        }

        private static func verify(
            _ node: TestNode, _ workspace: Workspace, _ more: [String] = []
        ) async throws -> Command.Result {
            try await workspace.run([try TestNode.binary(), "store", "verify", "--root", node.root] + more)
        }

        /// Prunes everything that the node does not need.
        @Test(.enabled(if: ProxySandbox.buildx != nil))
        func `du and prune of buildx cover a node that it is not connected to`() async throws {
            try await withWorkspace { workspace in
                let cluster: TestCluster = try await TestCluster.start(["a", "b"], in: workspace)
                let context: String = try workspace.context("FROM base\nRUN echo stale >/download\n")
                try await cluster["b"].mustBuild(context, base: cluster.base)
                let program: String = try #require(ProxySandbox.buildx)
                func buildx(_ arguments: String...) async throws -> String {
                    try await workspace.check(["env", "BUILDX_CONFIG=\(workspace.path)/buildx", program] + arguments)
                }
                _ = try await buildx("create", "--name", "a", "--driver", "remote", try cluster["a"].address)
                #expect(try await buildx("du", "--builder", "a", "--verbose").contains("echo stale"))
                try await eventually("the prune has removed the result") {
                    _ = try await buildx("prune", "--builder", "a", "-af")
                    return try await !cluster["b"].command(["du", "--format", "json"]).output.contains("echo stale")
                }
                try await cluster["a"].mustBuild(context, base: cluster.base)
                #expect(try await cluster.executions() == 2)
            }
        }

        private static func prune(_ node: TestNode) async throws {
            let result = try await node.command(["prune", "--all", "--node", node.name])
            guard result.status == 0 else { throw HarnessFailure("prune: \(result.errors)") }
        }

        /// The large file in the node's store.
        private static func file(of node: TestNode) throws -> String {
            if let file = try node.storedFiles("large").first { return file }
            throw HarnessFailure("no layer of \(node.name) has /large")
        }

        private static func waitForBytes(_ bytes: Int, at node: TestNode, _ build: Command) async throws {
            try await eventually("\(bytes) bytes have come", within: 60, state: { build.errors + node.log }) {
                guard build.isRunning else { throw HarnessFailure("the build is over: \(build.errors)") }
                return try await node.status().counters.layerBytesPulled >= bytes
            }
        }

        /// Checks that the build succeeds and that only this step ran.
        private static func expectOnly(_ step: String, _ build: Command, _ node: TestNode) async throws {
            let result = try await build.end()
            #expect(result.status == 0, "\(result.errors)")
            let executed = try await node.explain().executed
            #expect(executed.count == 1 && executed.allSatisfy { $0.hasSuffix(step) }, "\(executed)")
        }
    }
}
