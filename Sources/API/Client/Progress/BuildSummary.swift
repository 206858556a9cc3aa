internal import Foundation
package import Protos

/// The summary of a build: duration, cache hits, critical path, transferred bytes and the estimated time on one node.
package struct BuildSummary: Sendable {
    /// The coordinator's information about a build, in addition to its progress.
    package typealias Report = Peerbuild_V1_ExplainResponse

    /// A step that was not cached.
    private struct Run {
        var vertex: ProgressUpdate.Vertex
        var seconds: Double
        /// The node that ran it, if the report has it.
        var node: String?
    }

    /// The maximum number of critical steps, and of nodes, that are listed.
    private static let namedMax = 3
    private static let labelColumns = 17

    private var vertices: [String: ProgressUpdate.Vertex] = [:]
    /// The bytes sent from the client's directories, by vertex.
    private var sent: [String: Int64] = [:]

    package init() {}

    /// Records a progress update.
    package mutating func record(_ update: ProgressUpdate) {
        for vertex in update.vertexes { vertices[vertex.digest] = vertex }
        for status in update.statuses where status.id.hasPrefix("transferring ") {
            sent[status.vertex] = max(sent[status.vertex] ?? 0, status.current)
        }
    }

    /// Formats the summary of a build that took `seconds`, in lines of at most `columns`.
    ///
    /// A buildkitd provides no `report`.
    package func text(seconds: Double, report: Report?, columns: Int) -> String {
        let reported = Dictionary((report?.vertices ?? []).map { ($0.digest, $0) }) { $1 }
        // Sorting by completion puts inputs before their consumers.
        let steps = vertices.values.filter { vertex in
            guard vertex.endTime != nil, vertex.error.isEmpty else { return false }
            if let known = reported[vertex.digest] { return vertex.cached || known.outcome != "loaded" }
            return vertex.cached || report == nil && !vertex.inputs.isEmpty
        }.sorted { ($0.endTime ?? 0, $0.digest) < ($1.endTime ?? 0, $1.digest) }
        let runs = steps.filter { !$0.cached }.map { vertex in
            let shown = Double((vertex.endTime ?? 0) &- (vertex.startTime ?? 0)) / 1e9
            let known = reported[vertex.digest]
            return Run(vertex: vertex, seconds: max(0, known?.seconds ?? shown), node: known?.node)
        }
        var lines = ScreenText.wrapped(headline(steps, reported, seconds: seconds, report), to: columns)
        let available = columns - Self.labelColumns
        func add(_ label: String, _ texts: [String]) {
            for (index, text) in texts.enumerated() {
                let start = index == 0 ? "  " + label : ""
                lines.append(start + String(repeating: " ", count: Self.labelColumns - start.count) + text)
            }
        }
        add("critical path", Self.describe(Self.criticalPath(runs), columns: available))
        let moved = [
            (sent.values.reduce(0, &+), "from this client"),
            (Int64(clamping: report?.bytesPulled ?? 0), "between nodes"),
            (Int64(clamping: report?.bucketBytes ?? 0), "from the bucket"),
            (Int64(clamping: report?.registryBytes ?? 0), "from registries"),
        ].filter { $0.0 > 0 }.map { "\(ProgressText.bytes($0.0)) \($0.1)" }
        add("moved", ScreenText.wrapped(moved.isEmpty ? "nothing" : moved.joined(separator: ", "), to: available))
        if let report, report.nodes > 1, report.coordinatorSlots > 0, !runs.isEmpty {
            add(
                "on one node",
                ScreenText.wrapped(Self.singleNodeEstimate(runs, seconds: seconds, report), to: available))
        }
        return "\n" + lines.joined(separator: "\n")
    }

    private static func time(_ seconds: Double) -> String { String(format: "%.1fs", seconds) }

    private static func count(_ number: Int, _ thing: String) -> String {
        "\(number) \(thing)\(number == 1 ? "" : "s")"
    }

    /// Counts all vertices, as buildx and the history do; those that only load or export something are internal.
    private func headline(
        _ steps: [ProgressUpdate.Vertex], _ reported: [String: Peerbuild_V1_VertexReport], seconds: Double,
        _ report: Report?
    ) -> String {
        let known = steps.compactMap { reported[$0.digest] }
        let cached = steps.count(where: \.cached)
        let (atPeers, shared) = (known.count { $0.outcome == "cached-peer" }, known.count { $0.outcome == "merged" })
        var text = "Built in \(Self.time(seconds)): \(Self.count(vertices.count, "step")), "
        text += "\(vertices.count - steps.count) internal, \(cached) cached"
        if atPeers > 0 { text += " (\(atPeers) found at other nodes)" }
        if shared > 0 { text += ", \(shared) shared with other builds" }
        guard steps.count > cached + shared else { return text }
        text += ", \(steps.count - cached - shared) ran"
        let nodes = Set(known.filter { $0.outcome == "executed" }.map(\.node)).sorted()
        guard (report?.nodes ?? 0) > 1, !nodes.isEmpty else { return text }
        return text + " at " + (nodes.count > Self.namedMax ? "\(nodes.count) nodes" : nodes.joined(separator: ", "))
    }

    /// Returns the longest chain of dependent steps.
    private static func criticalPath(_ runs: [Run]) -> [Run] {
        var places: [String: Int] = [:]
        var chains: [(seconds: Double, before: Int?)] = []
        for run in runs {
            let before = run.vertex.inputs.compactMap { places[$0] }.max { chains[$0].seconds < chains[$1].seconds }
            places[run.vertex.digest] = chains.count
            chains.append((run.seconds + (before.map { chains[$0].seconds } ?? 0), before))
        }
        guard let last = chains.indices.max(by: { chains[$0].seconds < chains[$1].seconds }) else { return [] }
        return sequence(first: last) { chains[$0].before }.reversed().map { runs[$0] }
    }

    private static func describe(_ path: [Run], columns: Int) -> [String] {
        guard !path.isEmpty else { return [] }
        let total = path.reduce(0) { $0 + $1.seconds }
        // Omit steps that take less than 5% of the path.
        let longest = path.indices.filter { path[$0].seconds >= max(0.05, total / 20) }
            .sorted { path[$0].seconds > path[$1].seconds }.prefix(namedMax).sorted()
        return ["\(time(total)) in \(count(path.count, "step"))"]
            + longest.map { ProgressText.step("\(time(path[$0].seconds)) \(path[$0].vertex.name)", columns: columns) }
    }

    /// Estimates the duration if the same steps, with the same run times, had run in the coordinator's slots alone.
    private static func singleNodeEstimate(_ runs: [Run], seconds: Double, _ report: Report) -> String {
        guard runs.contains(where: { $0.node != report.coordinator }) else {
            return "the same: all ran at \(report.coordinator)"
        }
        var slots = [Double](repeating: 0, count: min(Int(report.coordinatorSlots), runs.count))
        var ends: [String: Double] = [:]
        var (busy, busyUntil) = (Int64(0), Int64.min)
        let begun = runs.enumerated().sorted { ($0.1.vertex.startTime ?? 0, $0.0) < ($1.1.vertex.startTime ?? 0, $1.0) }
        for (_, run) in begun {
            let ready = run.vertex.inputs.compactMap { ends[$0] }.max() ?? 0
            // Pick the slot that became free last, which leaves the others for steps that are ready sooner.
            let slot =
                slots.indices.filter { slots[$0] <= ready }.max { slots[$0] < slots[$1] }
                ?? slots.indices.min { slots[$0] < slots[$1] } ?? 0
            slots[slot] = max(ready, slots[slot]) + run.seconds
            ends[run.vertex.digest] = slots[slot]
            let (start, end) = (run.vertex.startTime ?? 0, run.vertex.endTime ?? 0)
            busy &+= max(0, end &- max(start, busyUntil))
            busyUntil = max(busyUntil, end)
        }
        let estimate = max(0, seconds - Double(busy) / 1e9) + (slots.max() ?? 0)
        let ratio = String(format: "%.1f", estimate / max(seconds, 0.001))
        let capacity = count(Int(report.coordinatorSlots), "slot")
        return "about \(time(estimate)) at \(report.coordinator) with \(capacity), \(ratio) times as long"
    }
}

extension BuildSummary.Report {
    /// The name of the cache bucket in `bytesServed`.
    package static let bucketName = "bucket"

    /// The bytes that came from the cache bucket, which `bytesPulled` does not include.
    package var bucketBytes: UInt64 { bytesServed[Self.bucketName] ?? 0 }
}
