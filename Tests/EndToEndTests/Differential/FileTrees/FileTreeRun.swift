internal import Foundation
internal import Synchronization

/// Runs histories of file trees, several at a time on one cluster, and reports all that fail.
final class FileTreeRun: Sendable {
    /// docs/dev/differential-testing.md says what these cover.
    static let coveringSeeds: [UInt64] = [9, 4, 7, 32, 23, 10]

    /// Read from `PEERBUILD_FILE_TREES_*`, which `scripts/soak file-trees` sets.
    ///
    /// The defaults are those of CI.
    struct Options: Sendable {
        var seeds = coveringSeeds
        /// Histories that run at the same time.
        var jobs = 2
        /// The buildkitd whose images are expected; nil starts a new single node for each build.
        var oracle: String?
        /// A buildkitd to test instead of a cluster.
        var buildkitd: String?
        let buildx: String
        /// The options of `scripts/soak file-trees` that select the same executables.
        let executableFlags: String

        init(environment: [String: String]) throws {
            let settings = TestSettings(environment: environment, scenario: "file-trees")
            func parseSeeds(_ text: String) -> [UInt64]? {
                var seeds: [UInt64] = []
                for part in text.split(separator: ",") {
                    let bounds = part.components(separatedBy: "..").map { UInt64($0) }
                    guard bounds.count <= 2, let first = bounds[0], let last = bounds[bounds.count - 1], first <= last
                    else { return nil }
                    seeds += first...last
                }
                return seeds
            }
            guard let buildx = environment["PEERBUILD_TEST_BUILDX"] else {
                throw HarnessFailure("PEERBUILD_TEST_BUILDX names no docker-buildx")
            }
            self.buildx = buildx
            seeds = try settings.value("SEEDS", parseSeeds) ?? seeds
            jobs = try settings.count("JOBS") ?? jobs
            oracle = try settings.executable("ORACLE")
            buildkitd = try settings.executable("BUILDKITD")
            executableFlags = [
                ("peerbuild", environment["PEERBUILD_BINARY"]), ("oracle", oracle), ("buildkitd", buildkitd),
            ]
            .compactMap { flag, path in path.map { " --\(flag) \($0)" } }.joined()
        }
    }

    struct Summary: Sendable, CustomStringConvertible {
        var histories = 0
        var builds = 0
        /// Builds that the oracle fails too.
        var failedBuilds = 0
        var faults = TreeBuilders.Faults()
        /// One for each history that fails, and for each node that ends in a bad state.
        var reports: [String] = []

        var description: String {
            "file trees: \(histories) histories, \(builds) builds, of which \(failedBuilds) fail as the oracle's do, "
                + "\(faults.kills) kills, \(faults.prunes) prunes, \(faults.freezes) freezes, "
                + "\(reports.count) failures"
        }
    }

    private let options: Options
    private let state: Mutex<(seeds: ArraySlice<UInt64>, summary: Summary)>

    init(_ options: Options) {
        self.options = options
        state = Mutex((options.seeds[...], Summary()))
    }

    func run() async throws -> Summary {
        try await withWorkspace { workspace in
            let builders = try await TreeBuilders(options, in: workspace)
            await withTaskGroup(of: Void.self) { group in
                for _ in 0..<options.jobs {
                    group.addTask { [self] in
                        while let seed = state.withLock({ $0.seeds.popFirst() }) { await check(seed, on: builders) }
                    }
                }
            }
            let reports = try await builders.stopAndVerify()
            state.withLock { ($0.summary.faults, $0.summary.reports) = (builders.faults, $0.summary.reports + reports) }
        }
        return state.withLock { $0.summary }
    }

    private func check(_ seed: UInt64, on builders: TreeBuilders) async {
        let history = TreeHistoryGenerator.history(seed: seed)
        var result = TreeHistoryCheck.Result()
        do {
            try await withWorkspace { workspace in
                var check = TreeHistoryCheck(history, on: builders, buildx: options.buildx, in: workspace)
                result = try await check.run()
            }
        } catch {
            result.differences = ["[error] \(error)"]
        }
        let report = """
            seed \(seed) fails:
            \(result.differences.joined(separator: "\n"))
            \(history)
            to repeat: scripts/soak file-trees --seeds \(seed)\(options.executableFlags)
            """
        let summary = state.withLock { [result] state in
            state.summary.histories += 1
            state.summary.builds += result.builds
            state.summary.failedBuilds += result.failedBuilds
            if !result.differences.isEmpty { state.summary.reports.append(report) }
            return state.summary
        }
        for line in result.differences { DifferentialRun.log("seed \(seed): \(line)") }
        if summary.histories.isMultiple(of: 50) { DifferentialRun.log("\(summary.histories) histories done") }
    }
}
