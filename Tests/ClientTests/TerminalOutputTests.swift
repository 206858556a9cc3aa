internal import Testing

@testable internal import Client

/// Colours, the size of the screen, and the summary.
struct TerminalOutputTests {
    private static func vertex(
        _ name: String, after inputs: [String] = [], _ started: Int64, _ completed: Int64?
    ) -> ProgressUpdate.Vertex {
        var vertex = ProgressUpdate.Vertex(digest: String(name.prefix(1)), name: name, inputs: inputs)
        (vertex.started, vertex.completed) = (started * 1_000_000_000, completed.map { $0 * 1_000_000_000 })
        return vertex
    }

    /// Renders one finished step, one failed step, and one running step with 30 log lines.
    private static func screen(_ environment: [String: String], lines: Int = 50) -> [Substring] {
        var update = ProgressUpdate()
        let long = "c " + String(repeating: "語\n", count: 40) + " @node-b"
        update.vertices = [vertex("a", 0, 1), vertex("b", 0, 1), vertex(long, 0, nil)]
        update.vertices[1].error = "failed"
        update.logs = (0..<30).map { .init(vertex: "c", stream: 1, timestamp: 0, bytes: Array("\($0)\n".utf8)) }
        var printer = TerminalProgress(
            style: ProgressStyle(environment: environment), columns: { 40 }, lines: { lines })
        _ = printer.text(for: update)
        return printer.tick(at: 1_000_000_000).split(separator: "\n")
    }

    @Test func `colours match buildx and follow its environment variables`() {
        let cases: [([String: String], [String])] = [
            ([:], ["34m", "31m", "2m"]), (["NO_COLOR": ""], ["34m", "31m", "2m"]),
            (["BUILDKIT_COLORS": "run=123,20,245:ERROR=light-cyan:x=red:cancel=1,2"], ["38;5;93m", "96m", "2m"]),
            (["NO_COLOR": "1", "BUILDKIT_COLORS": "run=red"], []),
        ]
        for (environment, codes) in cases {
            let painted = Self.screen(environment)[1...4].filter { $0.hasPrefix("\u{1B}[") }
            #expect(painted.map { String($0.dropFirst(2).prefix { $0 != " " }) } == codes)
        }
        #expect(ProgressStyle(environment: cases[2].0).warnings.count == 2)
    }

    @Test func `tty progress honours the log height, fits the screen and keeps a truncated step's node name`() {
        let many = ["BUILDKIT_TTY_LOG_LINES": "25", "NO_COLOR": "1"]
        let counts = [Self.screen([:]).count, Self.screen(many).count, Self.screen(many, lines: 10).count]
        #expect(counts == [10, 29, 9])
        let line = Self.screen(many)[3]
        #expect(ScreenText.width(of: line) == 40 && line.contains("... @node-b"), "\(line)")
    }

    @Test func `the summary shows the critical path and the estimated time on one node`() {
        var (update, summary) = (ProgressUpdate(), BuildSummary())
        update.vertices = [
            Self.vertex("0 base", 0, 0), Self.vertex("a @n", after: ["0"], 1, 5),
            Self.vertex("b @m", after: ["0"], 1, 7),
            Self.vertex("c @n", after: ["a", "b"], 7, 9), Self.vertex("exporting", 9, 10),
        ]
        update.vertices[0].isCached = true
        summary.record(update)
        let report = BuildSummary.Report(
            coordinator: "n", slots: 1, nodes: 2, peerBytes: 2_000_000,
            steps: [
                "a": .init(node: "n", outcome: "executed", seconds: 4),
                "b": .init(node: "m", outcome: "executed", seconds: 6),
                "c": .init(node: "n", outcome: "executed", seconds: 2),
            ])
        #expect(
            summary.text(seconds: 10, report: report, columns: 80) == """

                Built in 10.0s: 4 steps, 1 cached, 3 ran at m, n
                  critical path  8.0s in 2 steps
                                 6.0s b @m
                                 2.0s c @n
                  moved          2.00MB between nodes
                  on one node    about 14.0s at n with 1 slot, 1.4 times as long
                """)
    }
}
