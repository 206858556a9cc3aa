import BuildSimulation
import Testing

/// Whole builds on the virtual clock; `scripts/simulate builds` runs many more.
@Suite struct BuildSimulationTests {
    private func script(_ faults: String, builds: Int = 5) throws -> BuildScript {
        try #require(BuildScript((0..<builds).map { "build:\($0) " }.joined() + faults))
    }

    @Test(arguments: UInt64(0)..<2)
    func `without faults each key runs once`(seed: UInt64) throws {
        let outcome = try BuildRun(seed: seed, nodes: 3).run(script(""))
        #expect(outcome.violations == [])
        #expect(outcome.images == 5)
        #expect(outcome.repeats == 0)
        #expect(outcome.ratio >= 1)
    }

    @Test(arguments: BuildScript.Fault.allCases)
    func `all builds finish despite one fault`(fault: BuildScript.Fault) throws {
        let outcome = try BuildRun(seed: 1, nodes: 4).run(script("\(fault):1@15", builds: 2))
        #expect(outcome.violations == [])
        #expect(outcome.images == 2)
    }

    @Test func `steps run without a claim if no arbiter answers`() throws {
        let outcome = try BuildRun(seed: 1, nodes: 5).run(script((0..<5).map { "deaf:\($0)@0 " }.joined()))
        #expect(outcome.violations == [])
        #expect(outcome.images == 5)
    }

    @Test func `a node that joins stays idle unless queued steps are rebalanced`() throws {
        var run = BuildRun(seed: 1, nodes: 2)
        let sound = try run.run(script("join:1@60"))
        #expect(sound.violations == [])
        #expect(sound.moves > 0)
        run.defect = .noRebalancing
        #expect(try run.run(script("join:1@60")).violations.first?.hasPrefix("idle:") == true)
    }

    /// Build 4 is a base image and one step.
    @Test(arguments: [("shop", 2), ("shop/pr", 2), ("blog", 4)])
    func `a result is shared with its scope and the descendants only`(scope: String, executions: Int) throws {
        let outcome = try BuildRun(seed: 1, nodes: 3).run(script("build:4/shop rebuild:4/\(scope)", builds: 0))
        #expect(outcome.violations == [])
        #expect(outcome.executions == executions)
    }

    /// The script's old result is in the nearest scope, so each lookup finds it first.
    @Test(arguments: ["", "split:0@125 split:1@125 split:2@125 split:3@125"])
    func `no later build gets a replaced result unless invalidations stay on their nodes`(faults: String) throws {
        // The builds after build 9 start when the partitions have healed.
        let wait = faults.isEmpty ? "" : "no-cache:9@165 "
        let later = String(repeating: "rebuild:4/shop ", count: 10)
        let script = try script("build:4/shop no-cache:4@130 " + wait + later + faults, builds: 0)
        var run = BuildRun(seed: 1, nodes: 5)
        #expect(try run.run(script).violations == [])
        run.defect = .noReplication
        #expect(try run.run(script).violations.first?.hasPrefix("replaced:") == true)
    }

    @Test(arguments: [0.2, 4, 15], [[50], [400], [10_000], [10_000, 50]])
    func `two nodes never lose to one, and gain where a move pays`(seconds: Double, megabits: [Int]) throws {
        for bytes: Int64 in [160_000_000, 1_000_000_000] {
            var times: [Double] = []
            for nodes in 1...2 {
                var run = BuildRun(seed: 1, nodes: nodes)
                (run.slots, run.hasHistory, run.linkMegabits) = (1, false, megabits)
                run.branches = BuildRun.Branches(seconds: seconds, baseBytes: bytes)
                let outcome = try run.run(script("", builds: 1))
                #expect(outcome.violations == [])
                #expect(outcome.images == 1 && outcome.repeats == 0)
                times.append(outcome.buildSeconds)
            }
            let possibleGain = seconds - Double(bytes) / Double(125_000 * (megabits.min() ?? 1))
            #expect(times[1] <= times[0] + 0.3)
            // The rebalancer needs one round to find the free node, and the move takes a few round trips.
            if possibleGain > 0.5 { #expect(times[0] - times[1] >= possibleGain - 0.4) }
        }
    }

    /// Returns the time of one new build on two nodes with one slot each.
    private func time(of branches: BuildRun.Branches, megabits: Int, speeds: [Int] = []) throws -> Double {
        var run = BuildRun(seed: 1, nodes: 2)
        (run.slots, run.hasHistory, run.linkMegabits, run.speedPercents) = (1, false, [megabits], speeds)
        run.branches = branches
        let outcome = try run.run(script("", builds: 1))
        #expect(outcome.violations == [])
        #expect(outcome.images == 1 && outcome.repeats == 0)
        return outcome.buildSeconds
    }

    @Test(arguments: [4.0, 15, 60], [1_000_000, 160_000_000] as [Int64])
    func `a much slower peer gets no branch`(seconds: Double, baseBytes: Int64) throws {
        let branches = BuildRun.Branches(seconds: seconds, baseBytes: baseBytes)
        // The faster node is the coordinator in one of the two runs.
        let times = try [[100, 25], [25, 100]].map { try time(of: branches, megabits: 10_000, speeds: $0) }
        let pullSeconds = Double(baseBytes) / 100_000_000
        #expect(min(times[0], times[1]) <= pullSeconds + 2 * seconds + 1)
    }

    @Test(arguments: [(50, 8.0), (10_000, 4.0)])
    func `a branch with a large result moves again only if its return pays`(megabits: Int, expected: Double) throws {
        var branches = BuildRun.Branches(seconds: 4, baseBytes: 1_000_000)
        branches.resultBytes = 160_000_000
        let first = try time(of: branches, megabits: megabits)
        branches.rounds = 2
        let second = try time(of: branches, megabits: megabits) - first
        #expect(second <= expected + 1.5)
    }

    @Test func `builds finish on slow and unequal links`() throws {
        var run = BuildRun(seed: 1, nodes: 3)
        run.linkMegabits = [10_000, 400, 50]
        let outcome = try run.run(script("", builds: 2))
        #expect(outcome.violations == [])
        #expect(outcome.images == 2 && outcome.repeats == 0)
    }

    @Test func `a script in which a result crosses scopes is shrunk to the entries that it needs`() throws {
        var run = BuildRun(seed: 1, nodes: 2)
        run.defect = .noScopes
        let script = try script("build:4/shop rebuild:4/blog build:9 no-cache:14/shop@10 slow:0@500", builds: 0)
        let violation = try #require(try run.run(script).violations.first)
        #expect(violation.hasPrefix("scope:"))
        #expect("\(run.shrink(script, keeping: violation))" == "build:4/shop rebuild:4/blog")
    }

    @Test(arguments: UInt64(1)...8)
    func `a script is read from its text`(seed: UInt64) {
        let script = BuildScript(seed: seed, nodes: 4, builds: 5, hasFaults: true)
        #expect(BuildScript("\(script)") == script)
    }

    @Test func `a drain loses no result and no build`() throws {
        let outcome = try BuildRun(seed: 2, nodes: 4).run(script("drain:0@20 drain:2@25", builds: 10))
        #expect(outcome.violations == [])
        #expect(outcome.images == 10)
        #expect(outcome.drains == 2)
    }

    @Test func `a full cluster finishes near the lower bound without starving small builds`() throws {
        var sum = BuildOutcome()
        for seed in UInt64(1)...3 { sum.add(try BuildRun(seed: seed, nodes: 4).run(script("", builds: 20))) }
        #expect(sum.violations == [])
        #expect(sum.ratio < 1.2)
        #expect(sum.smallSecondsMax < 40)
    }

    @Test func `the same seed gives the same outcome`() throws {
        let script = BuildScript(seed: 7, nodes: 4, builds: 5, hasFaults: true)
        let run = BuildRun(seed: 7, nodes: 4)
        #expect(try run.run(script) == run.run(script))
    }
}
