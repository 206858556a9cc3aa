internal import Foundation
internal import Protos
internal import SwiftProtobuf
internal import Testing

@testable internal import Client

/// Colours, the size of the screen, and the summary.
struct TerminalOutputTests {
    private static func vertex(
        _ name: String, after inputs: [String] = [], _ started: Int64, _ completed: Int64?
    ) -> ProgressUpdate.Vertex {
        var vertex = ProgressUpdate.Vertex()
        (vertex.digest, vertex.name, vertex.inputs) = (String(name.prefix(1)), name, inputs)
        vertex.started.seconds = started
        if let completed { vertex.completed.seconds = completed }
        return vertex
    }

    /// Renders one finished step, one failed step, and one running step with 30 log lines.
    private static func screen(_ environment: [String: String], lines: Int = 50) -> [Substring] {
        var update = ProgressUpdate()
        let long = "c " + String(repeating: "語\n", count: 40) + " @node-b"
        update.vertexes = [vertex("a", 0, 1), vertex("b", 0, 1), vertex(long, 0, nil)]
        update.vertexes[1].error = "failed"
        update.logs = (0..<30).map { number in
            .with { ($0.vertex, $0.stream, $0.msg) = ("c", 1, Data("\(number)\n".utf8)) }
        }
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
        update.vertexes = [
            Self.vertex("0 base", 0, 0), Self.vertex("a @n", after: ["0"], 1, 5),
            Self.vertex("b @m", after: ["0"], 1, 7),
            Self.vertex("c @n", after: ["a", "b"], 7, 9), Self.vertex("exporting", 9, 10),
        ]
        update.vertexes[0].cached = true
        summary.record(update)
        var report = BuildSummary.Report()
        (report.coordinator, report.coordinatorSlots, report.nodes, report.bytesPulled) = ("n", 1, 2, 2_000_000)
        report.bytesServed = ["m": 2_000_000, "bucket": 3_000_000]
        report.vertices = [("a", "n", 4.0), ("b", "m", 6), ("c", "n", 2)].map { digest, node, seconds in
            .with { ($0.digest, $0.node, $0.outcome, $0.seconds) = (digest, node, "executed", seconds) }
        }
        #expect(
            summary.text(seconds: 10, report: report, columns: 80) == """

                Built in 10.0s: 5 steps, 1 internal, 1 cached, 3 ran at m, n
                  critical path  8.0s in 2 steps
                                 6.0s b @m
                                 2.0s c @n
                  moved          2.00MB between nodes, 3.00MB from the bucket
                  on one node    about 14.0s at n with 1 slot, 1.4 times as long
                """)
    }
}
