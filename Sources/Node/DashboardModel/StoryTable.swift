/// Keeps a table's lines of builds as their stories are: writes what has changed, and nothing else.
package struct StoryTable: Sendable {
    /// The stories as far as the table has them.
    private var told: [String: (summary: BuildStory.Summary, steps: [StepStory])] = [:]

    package init() {}

    /// Makes `table` show these builds and no others; of two with one reference the first counts.
    ///
    /// Steps for which the table has no room are tried again next time.
    package mutating func show(_ stories: [BuildStory], in table: inout ItemTable) {
        var seen: Set<String> = []
        let stories = stories.filter { seen.insert($0.summary.reference).inserted }
        let starts = Dictionary(uniqueKeysWithValues: stories.map { ($0.summary.reference, $0.summary.started) })
        for (reference, old) in told where starts[reference] != old.summary.started {
            for step in old.steps { table.remove(step.key(in: reference)) }
            table.remove(old.summary.line.key)
            told[reference] = nil
        }
        // All builds before any steps: a full table then still names them.
        for summary in stories.map(\.summary) where told[summary.reference]?.summary != summary {
            let line = summary.line
            guard table.set(line.bytes, for: line.key) else { continue }
            told[summary.reference, default: (summary, [])].summary = summary
        }
        for story in stories { showSteps(of: story, in: &table) }
    }

    private mutating func showSteps(of story: BuildStory, in table: inout ItemTable) {
        let reference = story.summary.reference
        guard var steps = told[reference]?.steps, steps != story.steps else { return }
        for (place, step) in story.steps.enumerated() where place >= steps.count || steps[place] != step {
            let line = step.line(in: reference, place: place)
            guard table.set(line.bytes, for: line.key) else { break }
            if place < steps.count { steps[place] = step } else { steps.append(step) }
        }
        // One array for both makes the next comparison cheap.
        told[reference]?.steps = steps == story.steps ? story.steps : steps
    }
}
