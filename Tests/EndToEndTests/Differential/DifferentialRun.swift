internal import Foundation
internal import RegistryFixtures
internal import Synchronization

/// Runs the histories of a list of seeds, checks each against the model, and shrinks those that fail.
final class DifferentialRun: Sendable {
    /// Read from `PEERBUILD_DIFFERENTIAL_*`, which `scripts/soak differential` sets.
    ///
    /// The defaults are those of CI.
    struct Options: Sendable {
        /// Chosen so that few builds contain every `HistoryEvent`.
        var seeds: [UInt64] = [233, 927, 1244, 2167, 2449, 2957]
        /// Whether the seeds must contain every event; one history that repeats a failure need not.
        var coversAllEvents = true
        var features = HistoryGenerator.Feature.standard
        /// Builders that run histories side by side.
        var jobs = 1
        var buildkitd: String?
        /// The run stops after this many violations.
        var violationsMax = 1
        /// Time for shrinking one history.
        var shrinkTimeout = Duration.seconds(90)

        init(environment: [String: String]) throws {
            let settings = TestSettings(environment: environment, scenario: "differential")
            func parseFeatures(_ text: String) -> Set<HistoryGenerator.Feature>? {
                let features = text.split(separator: ",").flatMap { name -> [HistoryGenerator.Feature?] in
                    name == "standard" ? Array(HistoryGenerator.Feature.standard) : [.init(rawValue: String(name))]
                }
                return features.contains(nil) ? nil : Set(features.compactMap(\.self))
            }
            if let count = try settings.count("HISTORIES") {
                let first = try settings.value("SEED") { UInt64($0) } ?? 1
                seeds = (0..<UInt64(count)).map { first &+ $0 }
                coversAllEvents = count >= HistoryEvent.sampleSeeds.count
            }
            features = try settings.value("FEATURES", parseFeatures) ?? features
            jobs = try settings.count("JOBS") ?? jobs
            buildkitd = try settings.executable("BUILDKITD")
            if buildkitd != nil { features.subtract([.scopes, .reads, .freezes, .bucket]) }
            violationsMax = try settings.count("VIOLATIONS") ?? violationsMax
            shrinkTimeout = try settings.value("SHRINK") { Int($0).map { .seconds($0) } } ?? shrinkTimeout
        }
    }

    struct Summary: Sendable, CustomStringConvertible {
        var histories = 0
        var builds = 0
        var executions = 0
        var freezes = 0
        var bucketEvents: [String: Int] = [:]
        /// The events that the features allow, and that no history has had.
        var missingEvents: Set<HistoryEvent> = []
        /// Steps for which the history chose a node and the progress showed one, and those where the two agree.
        var placements = 0
        var placementsFollowed = 0
        /// Hostile builds that had to be denied something of the team's, and those that had to get it.
        var denied = 0
        var reused = 0
        /// For each violation, the seed and the shrunk history.
        var reports: [String] = []
        var violations: [Violation.Requirement: Int] = [:]
        /// Histories in which a buildkitd violated `invalidation`, as it is known to.
        ///
        /// Their later rounds are unchecked.
        var tolerated = 0

        var description: String {
            let kinds = violations.map { " \($0.key.rawValue)=\($0.value)" }.sorted().joined()
            var parts = ["\(histories) histories", "\(builds) builds", "\(executions) executions"]
            if freezes > 0 { parts.append("\(freezes) frozen nodes") }
            parts += bucketEvents.sorted { $0.key < $1.key }.map { "\($1) \($0)" }
            if placements > 0 { parts.append("\(placementsFollowed) of \(placements) steps on the chosen node") }
            if denied + reused > 0 { parts.append("\(denied) reads denied and \(reused) allowed") }
            if tolerated > 0 { parts.append("\(tolerated) histories with buildkitd's missing invalidation") }
            if !missingEvents.isEmpty { parts.append("none with \(missingEvents.sorted())") }
            return "differential: " + (parts + ["\(reports.count) violations\(kinds)"]).joined(separator: ", ")
        }
    }

    private let options: Options
    private let state: Mutex<(seeds: ArraySlice<UInt64>, summary: Summary)>

    init(_ options: Options) {
        self.options = options
        var events: Set<HistoryEvent> = []
        if options.features != [.reads] {
            for seed in HistoryEvent.sampleSeeds {
                events.formUnion(HistoryGenerator.history(seed: seed, features: options.features).events)
            }
            if options.buildkitd == nil { events.insert(.stepOnChosenNode) }
        }
        if options.features.contains(.reads) {
            for seed in HistoryEvent.sampleSeeds { events.formUnion(ReadHistoryGenerator.history(seed: seed).events) }
            events.formUnion([.readDenied, .readAllowed])
        }
        state = Mutex((options.seeds[...], Summary(missingEvents: events)))
    }

    func run() async throws -> Summary {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let sources = try await MarkedSources()
        do { try await run(registry, sources) } catch {
            try await sources.stop()
            throw error
        }
        try await sources.stop()
        return state.withLock { $0.summary }
    }

    private func run(_ registry: DockerRegistry, _ sources: MarkedSources) async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            for _ in 0..<options.jobs {
                group.addTask { [self] in
                    try await withBuilder(registry) { builder in
                        while let seed = nextSeed() {
                            if options.features != [.reads] { try await check(seed, on: builder) }
                            if options.features.contains(.reads) { try await checkReads(seed, on: builder, sources) }
                            let done = state.withLock {
                                $0.summary.histories += 1
                                return $0.summary.histories
                            }
                            if done.isMultiple(of: 50) { Self.log("\(done) histories done") }
                        }
                    }
                }
            }
            for try await _ in group {}
        }
    }

    private func withBuilder(_ registry: DockerRegistry, _ body: (BuilderUnderTest) async throws -> Void) async throws {
        guard options.features.contains(.bucket) else {
            return try await withWorkspace {
                try await body(.start(buildkitd: options.buildkitd, in: $0, registry: registry))
            }
        }
        try await TestBucket.with {
            try await body(.start(buildkitd: nil, bucket: $0, in: $0.workspace, registry: registry))
        }
    }

    private func nextSeed() -> UInt64? {
        state.withLock { state in
            state.summary.violations.values.reduce(0, +) < options.violationsMax ? state.seeds.popFirst() : nil
        }
    }

    private func check(_ seed: UInt64, on builder: BuilderUnderTest) async throws {
        let history = HistoryGenerator.history(seed: seed, features: options.features)
        let trace: Trace
        do { trace = try await builder.run(history) } catch { throw HarnessFailure("seed \(seed): \(error)") }
        let found = BuilderModel.check(trace, of: history)
        let isTolerated = options.buildkitd != nil && found?.requirement == .invalidation
        let violation = isTolerated ? nil : found
        let followed = history.builds.flatMap { build in
            build.placement.compactMap { instruction, node in trace.nodes[build.id]?[instruction].map { $0 == node } }
        }
        state.withLock { state in
            if isTolerated { state.summary.tolerated += 1 }
            state.summary.builds += history.builds.count + history.hostileBuilds.count
            state.summary.executions += trace.executions.count + trace.hostileExecutions.count
            state.summary.freezes += history.rounds.count { $0.freeze != nil }
            for event in history.rounds.compactMap(\.bucketEvent) {
                state.summary.bucketEvents[String("\(event)".prefix { $0 != "(" }), default: 0] += 1
            }
            state.summary.missingEvents.subtract(history.events)
            if followed.contains(true) { state.summary.missingEvents.remove(.stepOnChosenNode) }
            state.summary.placements += followed.count
            state.summary.placementsFollowed += followed.count { $0 }
            if let violation { state.summary.violations[violation.requirement, default: 0] += 1 }
        }
        guard let violation else { return }
        Self.log("seed \(seed): \(violation)")
        let report = try await shrink(history, trace, violation, on: builder)
        let features = options.features.map(\.rawValue).sorted().joined(separator: ",")
        let command = "scripts/soak differential --seed \(seed) --histories 1 --features \(features)"
        state.withLock { $0.summary.reports.append("seed \(seed) violates \(report)\nto repeat: \(command)") }
    }

    private func checkReads(_ seed: UInt64, on builder: BuilderUnderTest, _ sources: MarkedSources) async throws {
        let history = ReadHistoryGenerator.history(seed: seed)
        let (model, violation) = try await builder.run(history, from: sources)
        state.withLock { state in
            state.summary.builds += history.builds.count
            state.summary.missingEvents.subtract(history.events)
            if model.denied > 0 { state.summary.missingEvents.remove(.readDenied) }
            if model.reused > 0 { state.summary.missingEvents.remove(.readAllowed) }
            state.summary.denied += model.denied
            state.summary.reused += model.reused
            guard let violation else { return }
            state.summary.violations[violation.requirement, default: 0] += 1
            let command = "scripts/soak differential --seed \(seed) --histories 1 --features reads"
            state.summary.reports.append("seed \(seed) violates \(violation)\n\(history)\nto repeat: \(command)")
        }
    }

    /// Returns the smallest history found that violates the same requirement, with its trace, as text.
    private func shrink(
        _ history: History, _ trace: Trace, _ violation: Violation, on builder: BuilderUnderTest
    ) async throws -> String {
        let deadline = ContinuousClock.now + options.shrinkTimeout
        var last = (trace: trace, violation: violation)
        let smallest = try await history.shrunk(while: { ContinuousClock.now < deadline }) { candidate in
            let trace = try await builder.run(candidate)
            guard let found = BuilderModel.check(trace, of: candidate), found.requirement == violation.requirement
            else { return false }
            last = (trace, found)
            return true
        }
        return "\(last.violation)\n\(smallest)\nobserved:\n\(last.trace)"
    }

    /// Unbuffered, for runs that take minutes.
    static func log(_ line: String) { FileHandle.standardError.write(Data((line + "\n").utf8)) }
}
