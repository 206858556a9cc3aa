internal import ClusterModel
internal import Foundation
internal import Testing

/// Checks that what the cluster repeats after a fault cannot be seen in images, outputs or tags.
///
/// See docs/dev/differential-testing.md. Not part of `EndToEnd`, whose time limit does not fit hundreds of rounds.
@Suite(
    .enabled(
        if: ProcessInfo.processInfo.environment["PEERBUILD_E2E"] == "1" && ProxySandbox.buildx != nil,
        "it starts real nodes as root, and needs buildx; set PEERBUILD_E2E=1 and PEERBUILD_TEST_BUILDX"))
struct RepeatTests {
    @Test func `builds under faults have the results of uninterrupted ones`() async throws {
        let environment = ProcessInfo.processInfo.environment
        let settings = TestSettings(environment: environment, scenario: "repeats")
        let seed = try settings.count("SEED") ?? environment["PEERBUILD_TEST_SEED"].flatMap { Int($0) } ?? 1
        var generator = RepeatRound.Generator(random: SplitMix64(seed: UInt64(seed)))
        let rounds = generator.rounds(
            count: try settings.count("ROUNDS"), of: try settings.value("BUILD", RepeatedBuild.Kind.init))
        try await ProxySandbox.with(["a", "b", "c"], more: RepeatRun.nodeFlags) { sandbox in
            let run = try await RepeatRun(sandbox, generator: generator)
            var played = 0
            do {
                for round in rounds {
                    let known = run.violations.count
                    try await run.play(round)
                    played += 1
                    for violation in run.violations[known...] { Issue.record("round \(played), \(violation)") }
                }
            } catch { Issue.record("round \(played + 1), \(rounds[played]): \(error)") }
            try await run.stop()
            DifferentialRun.log(
                "seed \(seed): \(run.counts.builds) builds under \(played) faults; \(run.counts.failovers) failed over; "
                    + "\(run.violations.count) violations")
        }
    }
}
