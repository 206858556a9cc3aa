import BuildSimulation
import SeedFixtures
import Testing

/// Builds whose steps all use one cache mount, on the real shells; `MountChecker` has the invariants.
@Suite struct MountSimulationTests {
    private static let overlapping = "build:0 build:1 build:2 build:5 build:4 build:9"
    private static let sequential = "rebuild:4 rebuild:9 rebuild:0 rebuild:14 rebuild:1 rebuild:19 rebuild:24"

    private func outcome(
        _ script: String, _ sharing: BuildRun.CacheMounts.Sharing, seed: UInt64 = 1, defect: BuildRun.Defect? = nil
    ) throws -> BuildOutcome {
        var run = BuildRun(seed: seed, nodes: 4)
        run.cacheMounts = BuildRun.CacheMounts(sharing)
        run.defect = defect
        return try run.run(#require(BuildScript(script)))
    }

    @Test(arguments: BuildRun.CacheMounts.Sharing.allCases, [overlapping, sequential])
    func `without faults no step starts twice, and each sees the writes that it must`(
        sharing: BuildRun.CacheMounts.Sharing, script: String
    ) throws {
        for seed in UInt64(0)..<3 {
            let outcome = try outcome(script, sharing, seed: seed)
            #expect(outcome.violations == [], "seed \(seed)")
            #expect(outcome.images == script.split(separator: " ").count && outcome.mountSteps > outcome.images)
        }
    }

    @Test(arguments: BuildRun.CacheMounts.Sharing.allCases, [false, true])
    func `kills, partitions, failed snapshots, scopes and resets cost only cache hits`(
        sharing: BuildRun.CacheMounts.Sharing, hasBucket: Bool
    ) throws {
        for seed in withCommitSeeds(0..<2) {
            var run = BuildRun(seed: seed, nodes: 4)
            run.cacheMounts = BuildRun.CacheMounts(sharing, hasBucket: hasBucket)
            let script = BuildScript(seed: seed, nodes: 4, builds: 5, hasFaults: true)
            let violations = try run.run(script).violations
            #expect(violations == [], "seed \(seed): \(script)")
        }
    }

    /// The step waits for another writer of its private mount, and a peer has prefetched its input.
    @Test func `a step still needs the writes of an input that was lost while it waited`() throws {
        let script =
            "build:0/shop/pr build:1 build:2/shop/pr build:3/blog build:4/blog no-cache:4/blog@45 rebuild:4/blog rebuild:4 "
            + "slow:2@25 kill:3@21 reset:2@53"
        #expect(try outcome(script, .private, seed: 228_481_903).violations == [])
    }

    /// The build is sent again as a new one would be, so only the executor knows why the first start has ended.
    @Test func `a step that has lost its coordinator leaves nothing in its mount`() throws {
        let script = "build:1 build:2/shop build:3/blog build:4 no-cache:2/shop@57 kill:2@61 kill:0@49"
        #expect(try outcome(script, .private, seed: 49_730_485).violations == [])
    }

    @Test func `a waiter that gets the claim of a running step does not find its half-written files`() throws {
        var run = BuildRun(seed: 134_504_891, nodes: 4)
        run.cacheMounts = BuildRun.CacheMounts(.private, hasBucket: true)
        let script =
            "build:0 build:1 build:2 build:3/shop build:4/blog no-cache:4@50 rebuild:4/blog rebuild:3/shop/pr slow:3@47 "
            + "reset:3@65 kill:1@58 join:2@69 reset:0@17"
        #expect(try run.run(#require(BuildScript(script))).violations == [])
    }

    @Test func `a step that ends because another node has its result leaves no files to later steps`() throws {
        var run = BuildRun(seed: 1_026, nodes: 4)
        run.cacheMounts = BuildRun.CacheMounts(.private, hasBucket: true)
        let script =
            "build:0/shop build:1/shop build:2/shop build:3/blog no-cache:4@66 rebuild:4/shop/pr rebuild:2/shop/pr "
            + "reset:3@44 refuse:3@30 refuse:1@4 drain:0@76"
        #expect(try run.run(#require(BuildScript(script))).violations == [])
    }

    @Test func `a build that fails through its nodes leaves no files to later steps`() throws {
        var run = BuildRun(seed: 3_079, nodes: 4)
        run.cacheMounts = BuildRun.CacheMounts(.shared, hasBucket: true)
        let script =
            "build:0/shop build:1/shop build:2/shop rebuild:2/shop rebuild:3/shop drain:3@27 refuse:2@70 split:1@55"
        #expect(try run.run(#require(BuildScript(script))).violations == [])
    }

    @Test func `a step that its last follower leaves during a partition leaves no files to later steps`() throws {
        var run = BuildRun(seed: 3_127, nodes: 4)
        run.cacheMounts = BuildRun.CacheMounts(.locked, hasBucket: true)
        let script =
            "build:0/blog build:1/shop/pr build:2/shop/pr build:3 build:4/shop no-cache:1/shop@50 rebuild:1/shop/pr "
            + "rebuild:2/blog join:2@67 split:0@44"
        #expect(try run.run(#require(BuildScript(script))).violations == [])
    }

    /// The first build keeps its branch from before the reset, and the last one shares a step with it.
    @Test func `a writer runs again on a branch that the build which missed its writes can use`() throws {
        let script =
            "build:1/shop build:2 build:3/blog no-cache:0/shop@40 rebuild:0/shop drain:1@36 kill:2@70 drain:3@41"
        #expect(try outcome(script, .shared, seed: 34).violations == [])
    }

    @Test(arguments: [
        (BuildRun.Defect.mergesBranches, "exact:"), (.noRequiredWrites, "contained:"), (.noMountSearch, "latest:"),
        (.noLocks, "locked:"), (.noSnapshots, "twice:"),
    ])
    func `a planted defect violates its invariant`(defect: BuildRun.Defect, invariant: String) throws {
        let script = defect == .noMountSearch ? Self.sequential : Self.overlapping + " " + Self.sequential
        let isFound = try (UInt64(0)..<8).contains { seed in
            try outcome(script, .locked, seed: seed, defect: defect).violations.contains { $0.hasPrefix(invariant) }
        }
        #expect(isFound)
    }
}
