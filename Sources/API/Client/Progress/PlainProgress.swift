internal import Foundation
internal import Protos

/// `--progress plain`: numbered vertices, one block at a time, for logs.
package struct PlainProgress: ProgressPrinter {
    /// Log lines of a failed vertex that are repeated at the end.
    private static let tailLinesMax = 20

    /// The maximum length of a buffered incomplete line.
    ///
    /// A longer one is printed as a line.
    private static let lineBytesMax = 64 * 1_024

    private struct Step {
        let number: Int
        var vertex: ProgressUpdate.Vertex
        /// Output that has no newline yet, by stream.
        var partial: [Int64: [UInt8]] = [:]
        var tail: [String] = []
        var announced: Set<String> = []
        /// Whether its name has been printed.
        var isShown = false
        var isEnded = false

        /// Formats a line of output, and keeps it for the case that the step fails.
        mutating func line(_ bytes: some Sequence<UInt8>, age: String) -> String {
            let text = "\(age) \(ProgressText.printable(bytes))"
            tail = (tail + [text]).suffix(PlainProgress.tailLinesMax)
            return "#\(number) \(text)\n"
        }
    }

    private var steps: [String: Step] = [:]
    private var waiting = ProgressUpdate()
    private var focused: String?
    private var failed: [String] = []

    package init() {}

    /// Buffers updates until the next tick, so that related lines are printed together.
    package mutating func text(for update: ProgressUpdate) -> String {
        waiting.append(update)
        return ""
    }

    /// Formats the buffered updates vertex by vertex: statuses, logs, then completion.
    ///
    /// The focused vertex comes first.
    package mutating func tick(at now: Int64) -> String {
        let update = waiting
        waiting = ProgressUpdate()
        var out = ""
        for vertex in update.vertexes { open(vertex) }
        let touched = Set(
            update.vertexes.map(\.digest) + update.statuses.map(\.vertex) + update.logs.map(\.vertex)
                + update.warnings.map(\.vertex))
        let order = touched.compactMap { steps[$0] }.sorted { left, right in
            let (isLeft, isRight) = (left.vertex.digest == focused, right.vertex.digest == focused)
            return isLeft != isRight ? isLeft : left.number < right.number
        }
        for step in order {
            let digest = step.vertex.digest
            var lines = ""
            for status in update.statuses where status.vertex == digest { show(status, &lines) }
            for log in update.logs where log.vertex == digest { show(log, &lines) }
            for warning in update.warnings where warning.vertex == digest { show(warning, &lines) }
            if step.vertex.endTime != nil { close(step.vertex, &lines) }
            guard !lines.isEmpty || !step.isShown else { continue }
            steps[digest]?.isShown = true
            if !step.isShown, focused == digest { out += "#\(step.number) \(step.vertex.name)\n" }
            focus(digest, &out)
            out += lines
        }
        return out
    }

    private mutating func open(_ vertex: ProgressUpdate.Vertex) {
        guard vertex.startTime != nil else { return }
        var step: Step = steps[vertex.digest] ?? Step(number: steps.count + 1, vertex: vertex)
        // A restarted vertex is shown again under the same number.
        if step.vertex.startTime != vertex.startTime, !vertex.cached { step.isEnded = false }
        // Repeat the header if it now names another node.
        if step.vertex.name != vertex.name { step.isShown = false }
        step.vertex = vertex
        steps[vertex.digest] = step
    }

    /// Switches the output to a vertex, and prints its header if another vertex had the focus.
    private mutating func focus(_ digest: String, _ out: inout String) {
        guard focused != digest, let step = steps[digest] else { return }
        if let focused, let old = steps[focused] {
            if !old.isEnded { out += "#\(old.number) ...\n" }
            out += "\n"
        }
        focused = digest
        out += "#\(step.number) \(step.vertex.name)\n"
    }

    private mutating func show(_ status: ProgressUpdate.Status, _ out: inout String) {
        guard let step = steps[status.vertex] else { return }
        guard status.current == 0 || status.endTime != nil else { return }
        let key = status.endTime == nil ? status.id : status.id + "\u{0}done"
        guard steps[status.vertex]?.announced.insert(key).inserted == true else { return }
        out += "#\(step.number) \(ProgressText.status(status))\n"
    }

    private mutating func show(_ log: ProgressUpdate.Log, _ out: inout String) {
        guard var step = steps[log.vertex] else { return }
        let age = ProgressText.age(of: log, in: step.vertex)
        let bytes: [UInt8] = (step.partial[log.stream] ?? []) + log.msg
        var lines = bytes.split(separator: UInt8(ascii: "\n"), omittingEmptySubsequences: false)
        let rest = lines.popLast() ?? []
        if rest.count > Self.lineBytesMax { lines.append(rest) }
        step.partial[log.stream] = rest.count > Self.lineBytesMax ? [] : Array(rest)
        for line in lines { out += step.line(line, age: age) }
        steps[log.vertex] = step
    }

    private mutating func show(_ warning: ProgressUpdate.Warning, _ out: inout String) {
        guard let step = steps[warning.vertex] else { return }
        out += "#\(step.number) \(ProgressText.line(of: warning))\n"
    }

    private mutating func close(_ vertex: ProgressUpdate.Vertex, _ out: inout String) {
        guard var step = steps[vertex.digest], !step.isEnded else { return }
        let elapsed = (vertex.endTime ?? 0) - (vertex.startTime ?? 0)
        let age = ProgressText.precise(elapsed)
        for (_, rest) in step.partial.sorted(by: { $0.key < $1.key }) where !rest.isEmpty {
            out += step.line(rest, age: age)
        }
        step.partial = [:]
        step.isEnded = true
        steps[vertex.digest] = step
        if vertex.error.hasSuffix("context canceled") {
            out += "#\(step.number) CANCELED\n"
        } else if !vertex.error.isEmpty {
            out += "#\(step.number) ERROR: \(vertex.error)\n"
            failed.append(vertex.digest)
        } else if vertex.cached {
            out += "#\(step.number) CACHED\n"
        } else {
            out += "#\(step.number) DONE \(ProgressText.seconds(elapsed))s\n"
        }
    }

    /// Formats the remaining updates and the last log lines of the failed steps.
    package mutating func end(at now: Int64) -> String {
        tick(at: now)
            + failed.compactMap { steps[$0] }.map { ProgressText.failure(of: $0.vertex.name, tail: $0.tail) }.joined()
    }
}
