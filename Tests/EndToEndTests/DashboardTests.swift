internal import Foundation
internal import Testing

/// The dashboard in Debian's Chromium, and `peerbuild top`.
extension EndToEnd {
    @Suite struct Dashboard {
        private static let script =
            URL(filePath: #filePath).appending(path: "../../../Tools/Browser/watch_step.py").standardized.path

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
                let browser = try workspace.start(["python3", "-B", Self.script, link, mark])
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
