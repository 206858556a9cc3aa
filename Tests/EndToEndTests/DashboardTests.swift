internal import Foundation
internal import Testing

/// The dashboard in Debian's Chromium, and `peerbuild top`.
extension EndToEnd {
    @Suite struct Dashboard {
        private static let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]

        private static func script(_ name: String) -> [String] {
            [
                "python3", "-B",
                URL(filePath: #filePath).appending(path: "../../System/Browser/" + name).standardized.path,
            ]
        }

        /// Starts a cluster in one new network namespace, and runs a script there with the workspace and the executable.
        @discardableResult
        static func run(
            _ name: String, _ arguments: [String] = [], on flags: KeyValuePairs<String, [String]>,
            in workspace: Workspace
        ) async throws -> [TestNode] {
            let namespace = URL(filePath: workspace.path).lastPathComponent
            try await workspace.addNamespace(namespace)
            let key = try await TestCluster.writeKey(in: workspace)
            var nodes: [TestNode] = []
            for (name, more) in flags {
                let seed = try await nodes.first?.peerAddress()
                let node = try TestNode(
                    name, in: workspace, join: seed.map { [$0] } ?? [], keyFile: key, namespace: namespace, more: more)
                try await node.start()
                nodes.append(node)
            }
            for node in nodes {
                try await eventually("all nodes have joined") { try await node.status().alive.count == flags.count }
            }
            let common = [workspace.path, URL(filePath: try TestNode.binary()).absoluteURL.path]
            let command = ["nsenter", "--net=/run/netns/" + namespace] + script(name) + common + arguments
            let result = try await workspace.run(command, within: 300)
            #expect(result.status == 0, "\(result.output)\(result.errors)")
            return nodes
        }

        @Test func `a link opens one scope at any node without a certificate, until it expires or is revoked`()
            async throws
        {
            try await withWorkspace { workspace in
                let command = [try TestNode.binary(), "cert", "init", "127.0.0.1", "--ca-dir", workspace.path + "/ca"]
                let tls = try await workspace.check(command).split(whereSeparator: \.isWhitespace).map(String.init)
                let nodes = try await Self.run(
                    "open_link.py",
                    on: [
                        "a": tls + ["--addr", "tcp://0.0.0.0:1234", "--http", "0.0.0.0:7980"],
                        "b": tls + ["--http", "0.0.0.0:7981"],
                    ], in: workspace)
                #expect(nodes[0].log.contains("target=dashboard:shop"))
                #expect(!nodes.contains { $0.log.contains("pbd1_") })
            }
        }

        @Test func `the pages of a build, a project and the usage lead to a cause, and show no other team`()
            async throws
        {
            try await withWorkspace { workspace in
                _ = try await BaseImage.make(in: workspace)
                let command = [try TestNode.binary(), "cert", "init", "127.0.0.1", "--ca-dir", workspace.path + "/ca"]
                let tls = try await workspace.check(command).split(whereSeparator: \.isWhitespace).map(String.init)
                let flags = tls + ["--network-mode", "none"]
                try await Self.run(
                    "follow_jump.py",
                    on: [
                        "a": flags + ["--addr", "tcp://0.0.0.0:1234", "--http", "0.0.0.0:7980"],
                        "b": flags + ["--http", "0.0.0.0:7981"],
                    ], in: workspace)
            }
        }

        @Test(.enabled(if: buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx"))
        func `buildx, the commands and the dashboard agree on names, steps and sizes`() async throws {
            try await withWorkspace { workspace in
                _ = try await BaseImage.make(in: workspace)
                let flags = ["--network-mode", "none"]
                try await Self.run(
                    "compare_numbers.py", [Self.buildx ?? ""], on: ["a": flags, "b": flags, "c": flags], in: workspace)
            }
        }

        /// The two parts of the link in a build's first line of progress, before and after its `#`.
        private static func link(of build: Command) throws -> [String] {
            let line = try #require(build.errors.split(separator: "\n").first { $0.hasPrefix("#1 [live] ") })
            return line.dropFirst("#1 [live] ".count).split(separator: "#").map { String($0) }
        }

        @Test func `the dashboard shows a step queued, running and done, and its link survives the coordinator`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(
                    ["a", "b"], in: workspace, slots: 1, more: ["--http", "127.0.0.1:0", "--spare-slots", "0"])
                let (coordinator, other) = try (cluster["a"], cluster["b"])
                // One build holds the coordinator's slot, and the other waits for it. The script kills each `sleep`
                // when it has seen enough.
                let mark = "9\(UInt32.random(in: 1_000_000...9_999_999))"
                let holding = try workspace.context("FROM base\nRUN sleep \(mark)1 || true")
                let waiting = try workspace.context("FROM base\nRUN echo '<img>' $((6*7)); sleep \(mark)2; echo end")
                let holder = try coordinator.startBuild(holding, base: cluster.base)
                try await eventually("the first step runs") {
                    try await other.command(["top"]).output.contains("steps running 1, waiting 0")
                }
                _ = try await other.command(["cordon", "b"])
                let build = try coordinator.startBuild(waiting, base: cluster.base)
                try await eventually("the second step waits", state: { build.errors }) {
                    try await other.command(["top"]).output.contains("steps running 1, waiting 1")
                }
                // The first link points to the other node. The second does not, because that node is cordoned.
                let link = try Self.link(of: holder)[0] + "#" + Self.link(of: build)[1]
                let browser = try workspace.start(Self.script("watch_step.py") + [link, mark])
                try await eventually("the browser has seen it", within: 120, state: { browser.output }) {
                    browser.output.contains("recorded") || !browser.isRunning
                }
                try #require(browser.isRunning, "\(browser.errors)")
                let statuses = try await [holder.end().status, build.end().status]
                try await eventually("the other node has copies of both records") {
                    try FileManager.default.contentsOfDirectory(atPath: other.root + "/history/builds")
                        .count { !$0.contains(".") } >= 2
                }
                try await coordinator.crash()
                let result = try await browser.end(within: 120)
                #expect(result.status == 0 && statuses == [0, 0], "\(result.output)\(result.errors)")
            }
        }
    }
}
