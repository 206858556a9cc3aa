internal import Foundation
internal import Testing

/// Checks that a cluster behaves like one builder for any history of builds.
///
/// See docs/dev/differential-testing.md.
///
/// Not part of `EndToEnd`, whose time limit does not fit runs of hundreds of histories. Every build has a timeout.
@Suite(
    .enabled(
        if: ProcessInfo.processInfo.environment["PEERBUILD_E2E"] == "1",
        "end-to-end tests start real nodes as root; set PEERBUILD_E2E=1 to run them"))
struct DifferentialTests {
    /// `scripts/soak differential` selects the bucket with its features.
    @Test(
        .enabled(
            if: TestBucket.Server.minio.executable != nil
                && ProcessInfo.processInfo.environment["PEERBUILD_DIFFERENTIAL_HISTORIES"] == nil))
    func `histories with total losses, faults of the bucket and a second cluster match one builder`() async throws {
        var options = try DifferentialRun.Options(environment: [:])
        options.features = options.features.subtracting([.reads]).union([.bucket])
        options.seeds = [621, 1587, 2454]
        try await run(options)
    }

    @Test func `random histories of builds have the results and execution counts of one builder`() async throws {
        let options = try DifferentialRun.Options(environment: ProcessInfo.processInfo.environment)
        let summary = try await run(options)
        // Steps that share a cache mount may be kept together, but most must run where the history puts them.
        #expect(options.buildkitd != nil || summary.placementsFollowed * 2 >= summary.placements)
    }

    @discardableResult
    private func run(_ options: DifferentialRun.Options) async throws -> DifferentialRun.Summary {
        let summary = try await DifferentialRun(options).run()
        for report in summary.reports { Issue.record("\(report)") }
        DifferentialRun.log("\(summary)")
        if options.coversAllEvents { #expect(summary.missingEvents.isEmpty, "add seeds that have these events") }
        return summary
    }
}
