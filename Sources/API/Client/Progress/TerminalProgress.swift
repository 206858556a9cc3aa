internal import Foundation
internal import Protos

/// `--progress tty`: a block that is redrawn in place, with the last log lines of the running steps.
package struct TerminalProgress: ProgressPrinter {
    /// The assumed height if the screen's height is unknown.
    private static let defaultLines = 24
    /// Lines of output of a failed vertex that are repeated at the end.
    private static let tailLinesMax = 20

    private struct Row {
        var vertex: ProgressUpdate.Vertex
        var statuses: [ProgressUpdate.Status] = []
        var lines: [String] = []
        var partial: [UInt8] = []
        var hasWarning = false
    }

    private let columns: @Sendable () -> Int
    private let screenLines: (@Sendable () -> Int)?
    private let style: ProgressStyle
    private var rows: [Row] = []
    private var indexes: [String: Int] = [:]
    private var known: Set<String> = []
    /// The warnings, which are printed in full below the last frame.
    private var warnings: [ProgressUpdate.Warning] = []
    private var began: Int64?
    /// The number of lines on the screen that the next redraw replaces.
    private var drawnLines = 0
    private var needsRedraw = false

    /// `columns` and `lines` return the size of the screen, which may change.
    package init(
        style: ProgressStyle = ProgressStyle(), columns: @escaping @Sendable () -> Int,
        lines: (@Sendable () -> Int)? = nil
    ) {
        self.style = style
        self.columns = columns
        screenLines = lines
    }

    package mutating func text(for update: ProgressUpdate) -> String {
        needsRedraw = true
        for vertex in update.vertexes {
            known.insert(vertex.digest)
            guard let started = vertex.startTime else { continue }
            began = min(began ?? started, started)
            if let index = indexes[vertex.digest] {
                rows[index].vertex = vertex
            } else {
                indexes[vertex.digest] = rows.count
                rows.append(Row(vertex: vertex))
            }
        }
        for status in update.statuses { apply(status) }
        for log in update.logs { apply(log) }
        for index in update.warnings.compactMap({ indexes[$0.vertex] }) { rows[index].hasWarning = true }
        warnings += update.warnings
        return ""
    }

    private mutating func apply(_ status: ProgressUpdate.Status) {
        guard let index = indexes[status.vertex] else { return }
        rows[index].statuses.upsert(status) { $0.id == status.id }
    }

    private mutating func apply(_ log: ProgressUpdate.Log) {
        guard let index = indexes[log.vertex] else { return }
        rows[index].partial += log.msg
        while let newline = rows[index].partial.firstIndex(of: UInt8(ascii: "\n")) {
            let age = ProgressText.age(of: log, in: rows[index].vertex)
            // A step's output must not move the cursor within the block.
            let line = ProgressText.printable(rows[index].partial[..<newline].filter { $0 >= 0x20 || $0 == 0x0D })
            rows[index].lines.append("\(age) \(line)")
            rows[index].partial.removeSubrange(...newline)
        }
        rows[index].lines = rows[index].lines.suffix(max(Self.tailLinesMax, style.logLines))
    }

    package mutating func tick(at now: Int64) -> String {
        guard needsRedraw || rows.contains(where: { $0.vertex.endTime == nil }) else { return "" }
        needsRedraw = false
        return redraw(at: now, isLast: false)
    }

    package mutating func end(at now: Int64) -> String {
        let failures = rows.filter { !$0.vertex.error.isEmpty && !$0.vertex.error.hasSuffix("context canceled") }
        let lines: String = warnings.map { ProgressText.line(of: $0) + "\n" }.joined()
        return redraw(at: now, isLast: true) + lines
            + failures.map { ProgressText.failure(of: $0.vertex.name, tail: $0.lines.suffix(Self.tailLinesMax)) }
            .joined()
    }

    private mutating func redraw(at now: Int64, isLast: Bool) -> String {
        guard !rows.isEmpty else { return "" }
        let width = max(20, columns())
        let done = rows.count { $0.vertex.endTime != nil }
        let state = isLast ? (rows.contains { !$0.vertex.error.isEmpty } ? " ERROR" : " FINISHED") : ""
        let elapsed = ProgressText.seconds(now - (began ?? now))
        var lines = [ScreenText.cut("[+] Building \(elapsed)s (\(done)/\(known.count))\(state)", to: width)]
        for (row, details) in isLast ? rows.map({ ($0, 0) }) : fitting() {
            lines.append(draw(row, at: now, width: width))
            lines += self.details(of: row, width: width).suffix(details)
        }
        let up = drawnLines > 0 ? "\u{1B}[\(drawnLines)A" : ""
        drawnLines = lines.count
        return up + "\u{1B}[0J" + lines.map { $0 + "\n" }.joined()
    }

    /// Returns the rows that fit on the screen, each with its number of detail lines.
    ///
    /// The cursor cannot move above the top of the screen. Running steps have priority, then their output in equal
    /// shares, then the most recently finished steps.
    private func fitting() -> [(Row, Int)] {
        var available = max(1, (screenLines?() ?? Self.defaultLines) - 2)
        let running = rows.indices.filter { rows[$0].vertex.endTime == nil }.prefix(available)
        available -= running.count
        var shown: [(index: Int, details: Int)] = []
        for (number, index) in running.enumerated() {
            let wanted =
                rows[index].statuses.count { $0.endTime == nil } + min(rows[index].lines.count, style.logLines)
            let details = min(wanted, available / (running.count - number))
            shown.append((index, details))
            available -= details
        }
        shown += rows.indices.filter { rows[$0].vertex.endTime != nil }.suffix(available).map { ($0, 0) }
        return shown.sorted { $0.index < $1.index }.map { (rows[$0.index], $0.details) }
    }

    private func details(of row: Row, width: Int) -> [String] {
        guard row.vertex.endTime == nil else { return [] }
        let statuses = row.statuses.filter { $0.endTime == nil }
        return statuses.map { ScreenText.cut(" => => \(ProgressText.status($0))", to: width) }
            + row.lines.suffix(style.logLines).map { style.output(ScreenText.cut(" => => # \($0)", to: width)) }
    }

    /// Formats a row with the name on the left and the time at the right edge.
    private func draw(_ row: Row, at now: Int64, width: Int) -> String {
        let vertex = row.vertex
        let (word, mark): (String, ProgressStyle.Mark) =
            vertex.error.hasSuffix("context canceled")
            ? ("CANCELED ", .cancel)
            : !vertex.error.isEmpty
                ? ("ERROR ", .error) : (vertex.cached ? "CACHED " : "", row.hasWarning ? .warning : .run)
        let time = ProgressText.seconds((vertex.endTime ?? now) - (vertex.startTime ?? now)) + "s"
        let text = ProgressText.step(" => \(word)\(vertex.name)", columns: width - time.count - 2)
        let line = text + String(repeating: " ", count: max(0, width - time.count - ScreenText.width(of: text))) + time
        return vertex.endTime == nil ? line : style.finished(line, mark)
    }
}
