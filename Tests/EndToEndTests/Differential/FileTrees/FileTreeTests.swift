internal import Foundation
internal import Testing

/// Checks that images and steps have the client's files, for any history of a file tree.
///
/// See docs/dev/differential-testing.md. Like `DifferentialTests`, it has timeouts instead of a time limit.
@Suite(
    .enabled(
        if: ProcessInfo.processInfo.environment["PEERBUILD_E2E"] == "1",
        "end-to-end tests start real nodes as root; set PEERBUILD_E2E=1 to run them"),
    .enabled(
        if: ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"] != nil,
        "PEERBUILD_TEST_BUILDX names no docker-buildx"))
struct FileTreeTests {
    @Test func `random histories of file trees give the images of a builder that has kept nothing`() async throws {
        let options = try FileTreeRun.Options(environment: ProcessInfo.processInfo.environment)
        let summary = try await FileTreeRun(options).run()
        for report in summary.reports { Issue.record("\(report)") }
        DifferentialRun.log("\(summary)")
        // Builds that fail everywhere compare nothing. A single seed repeats a failure.
        #expect(options.seeds.count == 1 || summary.failedBuilds * 3 < summary.builds)
    }

    @Test func `the seeds of CI have every kind of fault and build`() {
        func events(_ seeds: some Sequence<UInt64>) -> Set<HistoryEvent> {
            Set(seeds.flatMap { TreeHistoryGenerator.history(seed: $0).events })
        }
        #expect(events(FileTreeRun.coveringSeeds) == events(HistoryEvent.sampleSeeds))
    }
}
