internal import ArgumentParser
package import BuildSimulation
internal import Foundation
internal import Synchronization

extension BuildScript: ExpressibleByArgument {
    /// Parses `--script`.
    package init?(argument: String) { self.init(argument) }
}

extension BuildRun.CacheMounts.Sharing: ExpressibleByArgument {}

/// `simulate builds`: runs whole builds on a cluster, checks their invariants and compares their time with the lower
/// bound.
struct BuildsCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "builds",
        abstract: "Run whole builds, check their invariants and compare their time with the lower bound")

    /// The total number of builds in the runs that shrink one script: at most a few minutes in a debug build.
    private static let shrinkingBuildsMax = 1_000
    /// With fewer runs than this a script stays too long to read; its seed replays it instead.
    private static let shrinkingRunsMin = 30
    /// The number of failing seeds whose scripts are shrunk; the others are only listed.
    private static let shrunkMax = 3

    @Option(help: "Number of nodes (1 to 4096)") var nodes = 8
    @Option(help: "Slots per node (1 to 256)") var slots = 2
    @Option(help: "Builds per seed (1 to 65535)") var builds = 50
    @Option(help: "Seeds to run, such as 7 or 1..20") var seeds = SeedRange(1...1)
    @Flag(
        help: "Add scopes, --no-cache, joins, drains, partitions, broken and slow links, full disks and failing nodes")
    var faults = false
    @Option(help: "Replay the builds and faults that a failed run printed") var script: BuildScript?
    @Flag(inversion: .prefixedNo, help: "Start with run time estimates from an earlier run of each build")
    var history = true
    @Option(parsing: .upToNextOption, help: "Rates of the nodes' links in Mbit/s, repeated for further nodes")
    var links: [Int] = []
    @Option(parsing: .upToNextOption, help: "Speeds of the nodes' CPUs in percent, repeated for further nodes")
    var speeds: [Int] = []
    @Option(help: "Give all steps one cache mount with this sharing") var cacheMount: BuildRun.CacheMounts.Sharing?
    @Flag(help: "Keep the snapshots of --cache-mount in a bucket too") var bucket = false
    @Option(help: "Fail if the total time exceeds this multiple of the lower bound")
    var ratioAtMost: Double?

    func validate() throws {
        for (name, value, most) in [("nodes", nodes, 4_096), ("slots", slots, 256), ("builds", builds, 65_535)]
        where !(1...most).contains(value) {
            throw ValidationError("--\(name) is \(value); it must be 1 to \(most)")
        }
        if let speed = speeds.first(where: { !(10...100).contains($0) }) {
            throw ValidationError("--speeds has the speed \(speed); it must be 10 to 100")
        }
        if let rate = links.first(where: { $0 < 1 }) {
            throw ValidationError("--links has the rate \(rate); it must be at least 1")
        }
    }

    func run() throws {
        let outcomes = try outcomes()
        print("\(nodes) nodes with \(slots) slots, seeds \(seeds.defaultValueDescription)")
        print(BuildsTable(outcomes: outcomes))
        for (seed, outcome) in zip(seeds.seeds, outcomes) {
            if let failure = outcome.failures.first { print("seed \(seed): a build failed: \(failure)") }
        }
        let failed = zip(seeds.seeds, outcomes).filter { !$0.1.violations.isEmpty }
        for (index, (seed, outcome)) in failed.enumerated() { explain(seed, outcome, shrinks: index < Self.shrunkMax) }
        let ratio = outcomes.reduce(into: BuildOutcome()) { $0.add($1) }.ratio
        if let ratioAtMost, ratio > ratioAtMost {
            print("error: the time is \(ratio) times the lower bound; the limit is \(ratioAtMost)")
            throw ExitCode.failure
        }
        guard failed.isEmpty else { throw ExitCode.failure }
    }

    private func settings(for seed: UInt64) -> BuildRun {
        var run = BuildRun(seed: seed, nodes: nodes, slots: slots)
        run.hasHistory = history
        run.linkMegabits = links
        run.speedPercents = speeds
        run.cacheMounts = cacheMount.map { BuildRun.CacheMounts($0, hasBucket: bucket) }
        return run
    }

    private func script(of seed: UInt64) -> BuildScript {
        script ?? BuildScript(seed: seed, nodes: nodes, builds: builds, hasFaults: faults)
    }

    /// Returns the outcomes of all seeds, which run in parallel, one per thread.
    private func outcomes() throws -> [BuildOutcome] {
        let runs = seeds.seeds.map { (settings(for: $0), script(of: $0)) }
        let results = Mutex<[Int: Result<BuildOutcome, any Error>]>([:])
        DispatchQueue.concurrentPerform(iterations: runs.count) { index in
            let result = Result { try runs[index].0.run(runs[index].1) }
            results.withLock { $0[index] = result }
        }
        return try results.withLock { $0 }.sorted { $0.key < $1.key }.map { try $0.value.get() }
    }

    private func explain(_ seed: UInt64, _ outcome: BuildOutcome, shrinks: Bool) {
        print("error: seed \(seed): \(outcome.violations[0])")
        let whole = script(of: seed)
        let runs = min(300, Self.shrinkingBuildsMax / max(1, whole.entries.count))
        guard shrinks, runs >= Self.shrinkingRunsMin else { return }
        let run = settings(for: seed)
        let smallest = run.shrink(whole, keeping: outcome.violations[0], runsMax: runs)
        print(
            "  replay: scripts/simulate builds --nodes \(nodes) --slots \(slots) --seeds \(seed) --script '\(smallest)'"
                + (history ? "" : " --no-history") + (cacheMount.map { " --cache-mount \($0)" } ?? "")
                + (bucket ? " --bucket" : "")
        )
    }
}
