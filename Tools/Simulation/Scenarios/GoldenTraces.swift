/// The recorded traces of some seeds, which both the tests' debug build and the release build of `scripts/simulate`
/// must reproduce.
///
/// Any change to what nodes send, or when, changes them; `scripts/simulate golden` prints the new values.
package enum GoldenTraces {
    package struct Trace: Hashable, Sendable {
        package var name: String
        package var value: UInt64
        /// The invariants that the run violated.
        package var violations: [String] = []
    }

    static let expected: [String: UInt64] = [
        "scenario 1": 0x6D9F_5895_F2A4_34D9,
        "scenario 2": 0xB9A5_1CCB_F8E8_3B0F,
        "script 3": 0xDAEB_9D0F_6083_5866,
        "rotations 3": 0x7FD2_C20A_4650_B460,
        "script 4": 0x207B_DA97_897F_3E0F,
        "cachemap 5": 0x6227_BBCB_8574_FA4A,
    ]

    /// Runs all golden scenarios.
    package static func run() throws -> [Trace] {
        var traces: [Trace] = []
        for seed in UInt64(1)...2 {
            var scenario = GossipScenario()
            scenario.nodes = 16
            scenario.seed = seed
            scenario.loss = 0.2
            scenario.crashes = 2
            let outcome = try scenario.run()
            traces.append(
                Trace(name: "scenario \(seed)", value: outcome.trace, violations: outcome.violations))
        }
        for seed in UInt64(3)...4 {
            var run = ScriptRun()
            run.seed = seed
            let script = FaultScript.random(seed: seed, nodes: run.nodes)
            let outcome = try run.run(script.withoutRotations)
            traces.append(Trace(name: "script \(seed)", value: outcome.trace, violations: outcome.violations))
            guard script.rotates else { continue }
            let rotated = try run.run(script)
            traces.append(Trace(name: "rotations \(seed)", value: rotated.trace, violations: rotated.violations))
        }
        var experiment = CacheMapExperiment()
        experiment.nodes = 6
        experiment.keys = 50
        experiment.seconds = 4
        experiment.lossPercent = 10
        experiment.seed = 5
        let report = try experiment.run()
        traces.append(Trace(name: "cachemap 5", value: report.traceHash, violations: report.violations))
        return traces
    }

    /// Describes the traces that differ from the recorded ones, and the invariants that their runs violated.
    package static func differences(_ traces: [Trace]) -> [String] {
        traces.flatMap { trace -> [String] in
            let broken = trace.violations.map { "\(trace.name): violated: \($0)" }
            guard expected[trace.name] != trace.value else { return broken }
            let known = expected[trace.name].map { String($0, radix: 16) } ?? "nothing"
            return ["\(trace.name): \(String(trace.value, radix: 16)), expected \(known)"] + broken
        }
    }
}
