import BuildSimulation
import Testing

/// Whole builds on the virtual clock; `scripts/simulate builds` runs many more.
@Suite struct BuildSimulationTests {
    private func script(_ faults: String, builds: Int = 5) throws -> BuildScript {
        try #require(BuildScript((0..<builds).map { "build:\($0) " }.joined() + faults))
    }

    @Test(arguments: UInt64(0)..<4)
    func `without faults each key runs once, and no run beats the lower bound`(seed: UInt64) throws {
        let outcome = try BuildRun(seed: seed, nodes: 3).run(script(""))
        #expect(outcome.violations.isEmpty && outcome.images == 5 && outcome.repeats == 0, "\(outcome)")
        #expect(outcome.ratio >= 1)
    }

    @Test(arguments: BuildScript.Fault.allCases, UInt64(0)..<3)
    func `one fault costs no build its result`(fault: BuildScript.Fault, seed: UInt64) throws {
        let outcome = try BuildRun(seed: seed, nodes: 4).run(script("\(fault):1@\(seed * 15)"))
        #expect(outcome.violations.isEmpty && outcome.images == 5, "\(outcome)")
    }

    @Test func `where no other node answers claims, steps run without one`() throws {
        let outcome = try BuildRun(seed: 1, nodes: 5).run(script((0..<5).map { "deaf:\($0)@0 " }.joined()))
        #expect(outcome.violations.isEmpty && outcome.images == 5, "\(outcome)")
    }

    @Test func `steps that stay in their queues when a node joins are found, and the script is cut down`() throws {
        var run = BuildRun(seed: 1, nodes: 2)
        let script = try script("join:1@60 slow:0@500")
        let sound = try run.run(script)
        #expect(sound.violations.isEmpty && sound.moves > 0, "\(sound)")
        run.movesSteps = false
        let violation = try #require(try run.run(script).violations.first)
        let smallest = run.shrink(script, keeping: violation)
        #expect(violation.hasPrefix("idle:") && smallest.entries.count <= 3, "\(violation) by \(smallest)")
        #expect(BuildScript("\(smallest)") == smallest)
    }

    @Test func `a drained node leaves no result behind, and its steps go on elsewhere`() throws {
        let outcome = try BuildRun(seed: 2, nodes: 4).run(script("drain:0@20 drain:2@25", builds: 10))
        #expect(outcome.violations.isEmpty && outcome.images == 10 && outcome.drains == 2, "\(outcome)")
    }

    @Test func `a full cluster ends near the lower bound, and its small builds within seconds`() throws {
        var sum = BuildOutcome()
        for seed in UInt64(1)...4 {
            sum.add(
                try BuildRun(seed: seed, nodes: 8).run(BuildScript(seed: seed, nodes: 8, builds: 50, hasFaults: false)))
        }
        #expect(sum.violations.isEmpty && sum.ratio < 1.18 && sum.smallSecondsMax < 40, "\(sum)")
    }

    @Test func `equal seeds give equal runs`() throws {
        let script = BuildScript(seed: 7, nodes: 4, builds: 8, hasFaults: true)
        let run = BuildRun(seed: 7, nodes: 4)
        #expect(try run.run(script) == run.run(script))
    }
}
