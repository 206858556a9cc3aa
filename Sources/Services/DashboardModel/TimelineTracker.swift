internal import ClusterModel

/// Keeps the lines of builds in a table in sync with their timelines, and writes only what has changed.
package struct TimelineTracker: Sendable {
    /// The part of each timeline that is in the table.
    private var written: [String: (summary: BuildTimeline.Summary, steps: [StepTimeline])] = [:]

    package init() {}

    /// Updates `table` to contain exactly these builds.
    ///
    /// Of two with the same reference, the first wins.
    ///
    /// Steps that do not fit are retried in the next call.
    package mutating func show(_ timelines: [BuildTimeline], in table: inout ItemTable) {
        var seen: Set<String> = []
        let timelines = timelines.filter { seen.insert($0.summary.reference).inserted }
        let starts = Dictionary(uniqueKeysWithValues: timelines.map { ($0.summary.reference, $0.summary.started) })
        for (reference, old) in written where starts[reference] != old.summary.started {
            for step in old.steps { table.remove(step.key(in: reference), in: old.summary.scope) }
            table.remove(old.summary.line.key, in: old.summary.scope)
            written[reference] = nil
        }
        // Write all builds before any steps, so that a full table still lists them.
        for summary in timelines.map(\.summary) where written[summary.reference]?.summary != summary {
            guard table.set(summary.line, in: summary.scope) else { continue }
            written[summary.reference, default: (summary, [])].summary = summary
        }
        for timeline in timelines { showSteps(of: timeline, in: &table) }
    }

    private mutating func showSteps(of timeline: BuildTimeline, in table: inout ItemTable) {
        let reference = timeline.summary.reference
        guard var steps = written[reference]?.steps, steps != timeline.steps else { return }
        for (index, step) in timeline.steps.enumerated() where index >= steps.count || steps[index] != step {
            let line = step.line(in: reference, index: index)
            guard table.set(line, in: timeline.summary.scope) else { break }
            if index < steps.count { steps[index] = step } else { steps.append(step) }
        }
        // Sharing the array's storage makes the next comparison cheap.
        written[reference]?.steps = steps == timeline.steps ? timeline.steps : steps
    }
}
