internal import CacheMiss
internal import ClusterModel
internal import DashboardModel
internal import FoundationEssentials
internal import Interfaces
internal import Tasks

/// Answers the dashboard's pages of a project and of the usage from the summaries of builds.
struct TrendQuery: Sendable {
    private static let buildsMax: Int = 50
    private static let projectsMax: Int = 500

    let history: VisibleHistory
    let cluster: any ClusterView

    func project(_ project: BuildProject) async throws -> ItemLine {
        let all: [BuildMeasurements] = try await history.measurements(of: project, since: 0)[project] ?? []
        let trend: ProjectTrend = ProjectTrend(all)
        let newest: [BuildMeasurements] = all.suffix(Self.buildsMax).reversed()
        let named: [BuildMeasurements] =
            newest + trend.periods.flatMap(\.medians.values) + trend.jumps.flatMap { [$0.before, $0.after] }
        let found: [SummarizedBuild] = try await history.summaries(.rows(Array(Set(named.map(\.row)))))
        let builds: [Int64: SummarizedBuild] = Dictionary(found.map { ($0.row, $0) }) { first, _ in first }
        var answer: ItemLine = BuildTotals(all).line
        answer.add("missing", history.missingSummaries)
        answer.add("newest", objects: newest.compactMap { builds[$0.row]?.line })
        answer.add(
            "periods",
            objects: trend.periods.map { period in
                var line: ItemLine = period.totals.line
                line.add("start", number: period.start)
                for (measure, build) in period.medians {
                    line.add(measure.rawValue, number: measure.value(of: build))
                    line.add(measure.rawValue + "Build", builds[build.row]?.entry.reference)
                }
                return line
            })
        answer.add(
            "jumps",
            objects: trend.jumps.compactMap { jump in
                guard let before = builds[jump.before.row], let after = builds[jump.after.row] else { return nil }
                var line: ItemLine = after.line
                line.add("measure", jump.measure.rawValue)
                line.add("before", number: jump.measure.value(of: jump.before))
                line.add("previous", before.entry.reference)
                let cause: BuildSummary.Step? = Self.cause(of: jump.measure, from: before.summary, to: after.summary)
                line.add("cause", objects: [cause?.line].compactMap(\.self))
                return line
            })
        return answer
    }

    /// Returns the step that is known to have grown most.
    static func cause(
        of measure: ProjectTrend.Measure, from old: BuildSummary, to new: BuildSummary
    ) -> BuildSummary.Step? {
        // A step that a summary does not list has had at most this value.
        let unlisted: Int64 = old.steps.map(measure.value).sorted(by: >).dropFirst(BuildSummary.stepsMax - 1).first ?? 0
        let others: [Int?] = StepMatching.counterparts(ofNames: new.steps.map(\.name), in: old.steps.map(\.name))
        let growths: [(step: BuildSummary.Step, growth: Int64)] = zip(new.steps, others).map { step, other in
            (step, measure.value(of: step) &- (other.map { measure.value(of: old.steps[$0]) } ?? unlisted))
        }
        return growths.filter { $0.growth > 0 }.max { $0.growth < $1.growth }?.step
    }

    /// A team is a scope directly below the root.
    func usage(days: Int64) async throws -> ItemLine {
        let (day, now): (Int64, Int64) = (BuildMeasurements.millisecondsPerDay, UnixTime.now() / 1_000_000)
        let since: Int64 = (now / day + 1 - days) * day
        async let stored: [String: Int64] = storedBytes()
        let all: [BuildProject: [BuildMeasurements]] = try await history.measurements(of: nil, since: since)
        var answer: ItemLine = BuildTotals(all.values.joined()).line
        answer.add("missing", history.missingSummaries)
        let peaks: [Int64: Int] = SlotDemand.peaks(of: all.values.joined())
        answer.add(
            "days",
            objects: stride(from: since, through: now, by: Int(day)).map { start in
                var line: ItemLine = ItemLine("")
                line.add("start", number: start)
                line.add("slots", number: Int64(peaks[start] ?? 0))
                return line
            })
        let bytes: [String: Int64] = await stored
        let teams: [(key: String, value: BuildTotals)] = Dictionary(grouping: all) { Self.team(of: $0.key.scope) }
            .mapValues { BuildTotals($0.lazy.flatMap(\.value)) }.sorted {
                ($1.value.cpuTime, $0.key) < ($0.value.cpuTime, $1.key)
            }
        answer.add(
            "teams",
            objects: teams.prefix(Self.projectsMax).map { team, totals in
                var line: ItemLine = totals.line
                line.add("scope", team)
                line.add("stored", number: bytes[team])
                return line
            })
        let projects: [(key: BuildProject, value: BuildTotals)] = all.mapValues { BuildTotals($0) }.sorted {
            ($1.value.cpuTime, $0.key.scope, $0.key.name) < ($0.value.cpuTime, $1.key.scope, $1.key.name)
        }
        answer.add("projectCount", count: projects.count)
        answer.add(
            "projects",
            objects: projects.prefix(Self.projectsMax).map { project, totals in
                var line: ItemLine = totals.line
                line.add(project)
                return line
            })
        return answer
    }

    private static func team(of scope: CacheScope) -> String { scope.components.first ?? "" }

    /// Returns what each team has on the disks now, as far as the viewer sees it.
    private func storedBytes() async -> [String: Int64] {
        let viewer: BuildViewer = history.viewer
        var visible: [CacheScope: Int64] = [:]
        for view in await cluster.scopes(within: viewer.otherScopes.isEmpty ? viewer.scope : .root) {
            if let scope = CacheScope(view.scope), !scope.isRoot, viewer.sees(scope) { visible[scope] = view.bytes }
        }
        // A scope's bytes include those of its descendants.
        return visible.filter { $0.key.parent.flatMap { visible[$0] } == nil }.reduce(into: [:]) {
            $0[Self.team(of: $1.key), default: 0] += $1.value
        }
    }
}

extension ItemLine {
    /// Adds the scope and the name whole, because links to the project have them.
    fileprivate mutating func add(_ project: BuildProject) {
        add("scope", project.scope.path, bytesMax: .max)
        add("name", project.name, bytesMax: .max)
    }
}

extension SummarizedBuild {
    var line: ItemLine {
        var line: ItemLine = ItemLine("")
        line.add("ref", entry.reference, bytesMax: .max)
        line.add(project)
        line.add("client", summary.client)
        line.add("start", time: entry.created)
        line.add("status", summary.status == .completed ? "done" : summary.status == .canceled ? "cancelled" : "failed")
        line.add("time", number: summary.time)
        line.add("size", number: summary.imageBytes)
        line.add("hits", number: summary.hits)
        line.add("misses", number: summary.misses)
        line.add("cpu", number: summary.cpuTime)
        line.add("commit", summary.commit)
        line.add("tags", texts: summary.tags)
        line.add("digest", summary.digest)
        line.add("steps", objects: summary.steps.map(\.line))
        return line
    }
}

extension BuildSummary.Step {
    fileprivate var line: ItemLine {
        var line: ItemLine = ItemLine("")
        line.add("id", id.map { String($0 >> 4, radix: 16) + String($0 & 15, radix: 16) }.joined())
        line.add("name", name)
        line.add("time", number: time)
        line.add("size", number: bytes)
        return line
    }
}
