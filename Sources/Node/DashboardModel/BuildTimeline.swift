/// One build as the live page shows it, while it runs and afterwards.
package struct BuildTimeline: Sendable, Hashable {
    /// Steps that are told of: more fit no screen.
    package static let stepsMax = 5_000

    /// All but the steps.
    package struct Summary: Sendable, Hashable {
        package var reference: String
        /// For people; empty when the request gives no hint.
        package var name: String
        package var coordinator = ""
        /// Nanoseconds since 1970.
        package var started: Int64
        package var ended: Int64?
        /// Why it failed.
        package var error: String?
        /// All its steps, also those beyond `stepsMax`.
        package var total = 0
        package var completed = 0
        package var cached = 0

        /// Names the build after its image, else its target, else its context.
        package init(reference: String, attributes: [String: String], imageNames: [String], started: Int64) {
            self.reference = reference
            self.started = started
            let image = imageNames.first?.split(separator: ",").first
            let context = attributes["vcs:localdir:context"]?.split(separator: "/").last
            let hints = [image.map(String.init), attributes["target"], context.map(String.init)]
            name = hints.compactMap(\.self).first { !$0.isEmpty && $0 != "." } ?? ""
        }

        /// Its line, whose key is `b/` and the reference.
        package var line: ItemLine {
            var line = ItemLine("b/\(reference)")
            line.add("name", name)
            line.add("home", coordinator)
            line.add("start", time: started)
            line.add("end", time: ended)
            line.add("error", error)
            line.add("total", count: total)
            line.add("completed", count: completed)
            line.add("cached", count: cached)
            return line
        }
    }

    package var summary: Summary
    /// In the order in which they came: later stories of a build only add to the end.
    package var steps: [StepTimeline]

    package init(_ summary: Summary, steps: [StepTimeline]) {
        self.summary = summary
        self.steps = steps
    }

    /// All its lines, each with its end, as its record keeps them.
    package var text: [UInt8] {
        var text = summary.line.bytes + [UInt8(ascii: "\n")]
        for (index, step) in steps.enumerated() {
            text += step.line(in: summary.reference, index: index).bytes
            text.append(UInt8(ascii: "\n"))
        }
        return text
    }
}

/// Hears of the builds that a node leads.
package protocol BuildObserver: Sendable {
    /// The address at which people see the build; nil when no page shows it.
    func link(to reference: String) async -> String?
    /// Takes the last story of a build, and the bytes of registries' images that it used without a pull.
    func ended(_ timeline: BuildTimeline, registryBytesSaved: Int64)
}
