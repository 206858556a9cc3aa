package import ClusterModel

/// The dashboard's view of one running or finished build.
package struct BuildTimeline: Sendable, Hashable {
    /// The maximum number of steps in a timeline.
    ///
    /// More do not fit on a screen.
    package static let stepsMax = 5_000

    /// The build without its steps.
    package struct Summary: Sendable, Hashable {
        package var reference: String
        /// The result of `BuildName`, which may be empty.
        package var name: String
        /// The names of the images that it exports, separated by commas.
        package var images = ""
        /// The verified name of its client, or empty.
        package var client = ""
        package var scope = CacheScope.root
        package var coordinator = ""
        /// Nanoseconds since 1970.
        package var started: Int64
        package var ended: Int64?
        /// The error of a failed build.
        package var error: String?
        /// The number of all vertices in its progress output, as buildx counts them, including those beyond `stepsMax`.
        package var total = 0
        package var completed = 0
        package var cached = 0

        package init(reference: String, name: String, started: Int64) {
            self.reference = reference
            self.name = name
            self.started = started
        }

        /// The summary's line, with the key `b/REFERENCE`.
        package var line: ItemLine {
            var line = ItemLine("b/\(reference)")
            line.add("name", name)
            line.add("images", images)
            line.add("client", client)
            line.add("scope", scope.path)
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
    /// The steps in order of appearance.
    ///
    /// Later timelines of a build only append steps.
    package var steps: [StepTimeline]

    package init(_ summary: Summary, steps: [StepTimeline]) {
        self.summary = summary
        self.steps = steps
    }

    /// All lines, each with a newline, as stored in the build's history record.
    package var text: [UInt8] {
        var text = summary.line.bytes + [UInt8(ascii: "\n")]
        for (index, step) in steps.enumerated() {
            text += step.line(in: summary.reference, index: index).bytes
            text.append(UInt8(ascii: "\n"))
        }
        return text
    }
}

/// Observes the builds that a node coordinates.
package protocol BuildObserver: Sendable {
    /// Returns the URL of the build in the dashboard, or nil if its client could open none.
    func link(to reference: String, isClientRemote: Bool) async -> String?
    /// Receives a build's final timeline.
    func ended(_ timeline: BuildTimeline)
}
