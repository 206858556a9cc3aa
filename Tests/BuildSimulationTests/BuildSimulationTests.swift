import BuildSimulation
import Testing

/// Whole builds on the virtual clock; `scripts/simulate builds` runs many more.
@Suite struct BuildSimulationTests {
    private func script(_ faults: String, builds: Int = 5) throws -> BuildScript {
        try #require(BuildScript((0..<builds).map { "build:\($0) " }.joined() + faults))
    }

    private func settings(_ shells: BuildRun.Shells, seed: UInt64, nodes: Int) -> BuildRun {
        var run = BuildRun(seed: seed, nodes: nodes)
        run.shells = shells
        return run
    }

    @Test(arguments: BuildRun.Shells.allCases, UInt64(0)..<2)
    func `without faults each key runs once`(shells: BuildRun.Shells, seed: UInt64) throws {
        let outcome = try settings(shells, seed: seed, nodes: 3).run(script(""))
        #expect(outcome.violations == [])
        #expect(outcome.images == 5)
        #expect(outcome.repeats == 0)
        #expect(outcome.ratio >= 1)
    }

    @Test(arguments: BuildScript.Fault.allCases)
    func `the real shells finish all builds despite one fault`(fault: BuildScript.Fault) throws {
        let outcome = try settings(.real, seed: 1, nodes: 4).run(script("\(fault):1@15", builds: 2))
        #expect(outcome.violations == [])
        #expect(outcome.images == 2)
    }

    @Test(arguments: BuildScript.Fault.allCases, UInt64(0)..<3)
    func `the model finishes all builds despite one fault`(fault: BuildScript.Fault, seed: UInt64) throws {
        let outcome = try settings(.model, seed: seed, nodes: 4).run(script("\(fault):1@\(seed * 15)"))
        #expect(outcome.violations == [])
        #expect(outcome.images == 5)
    }

    @Test(arguments: BuildRun.Shells.allCases)
    func `steps run without a claim if no arbiter answers`(shells: BuildRun.Shells) throws {
        let outcome = try settings(shells, seed: 1, nodes: 5).run(script((0..<5).map { "deaf:\($0)@0 " }.joined()))
        #expect(outcome.violations == [])
        #expect(outcome.images == 5)
    }

    @Test(arguments: BuildRun.Shells.allCases)
    func `a node that joins stays idle unless queued steps are rebalanced`(shells: BuildRun.Shells) throws {
        var run = settings(shells, seed: 1, nodes: 2)
        let sound = try run.run(script("join:1@60"))
        #expect(sound.violations == [])
        #expect(sound.moves > 0)
        run.rebalances = false
        #expect(try run.run(script("join:1@60")).violations.first?.hasPrefix("idle:") == true)
    }

    @Test(arguments: [0.2, 4, 15], [[50], [400], [10_000], [10_000, 50]])
    func `two nodes never lose to one, and gain where a move pays`(seconds: Double, megabits: [Int]) throws {
        for bytes: Int64 in [160_000_000, 1_000_000_000] {
            var times: [Double] = []
            for nodes in 1...2 {
                var run = settings(.real, seed: 1, nodes: nodes)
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
        var run = settings(.real, seed: 1, nodes: 2)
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
        var run = settings(.real, seed: 1, nodes: 3)
        run.linkMegabits = [10_000, 400, 50]
        let outcome = try run.run(script("", builds: 2))
        #expect(outcome.violations == [])
        #expect(outcome.images == 2 && outcome.repeats == 0)
    }

    @Test func `a failing script is shrunk to the entries that it needs`() throws {
        var run = settings(.model, seed: 1, nodes: 2)
        run.rebalances = false
        let script = try script("join:1@60 slow:0@500")
        let smallest = run.shrink(script, keeping: try #require(try run.run(script).violations.first))
        #expect(smallest.entries.count <= 3)
        #expect(BuildScript("\(smallest)") == smallest)
    }

    @Test(arguments: BuildRun.Shells.allCases)
    func `a drain loses no result and no build`(shells: BuildRun.Shells) throws {
        let outcome = try settings(shells, seed: 2, nodes: 4).run(script("drain:0@20 drain:2@25", builds: 10))
        #expect(outcome.violations == [])
        #expect(outcome.images == 10)
        #expect(outcome.drains == 2)
    }

    @Test func `a full cluster finishes near the lower bound without starving small builds`() throws {
        var sum = BuildOutcome()
        for seed in UInt64(1)...4 {
            let script = BuildScript(seed: seed, nodes: 8, builds: 50, hasFaults: false)
            sum.add(try settings(.model, seed: seed, nodes: 8).run(script))
        }
        #expect(sum.violations == [])
        #expect(sum.ratio < 1.18)
        #expect(sum.smallSecondsMax < 40)
    }

    @Test(arguments: BuildRun.Shells.allCases)
    func `the same seed gives the same outcome`(shells: BuildRun.Shells) throws {
        let script = BuildScript(seed: 7, nodes: 4, builds: 5, hasFaults: true)
        let run = settings(shells, seed: 7, nodes: 4)
        #expect(try run.run(script) == run.run(script))
    }
}
