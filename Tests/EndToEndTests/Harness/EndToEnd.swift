internal import Foundation
internal import Testing

/// Tests with real node processes.
///
/// They need root, crun and network namespaces.
///
/// They run serially, because they count the machine's processes, mounts and bytes.
@Suite(
    .serialized,
    .enabled(
        if: ProcessInfo.processInfo.environment["PEERBUILD_E2E"] == "1",
        "end-to-end tests start real nodes as root; set PEERBUILD_E2E=1 to run them"),
    .timeLimit(.minutes(isFullSize ? 30 : 8)))
struct EndToEnd {}

/// Whether tests run at the size that takes minutes in a debug build.
let isFullSize = ProcessInfo.processInfo.environment["PEERBUILD_E2E_FULL"] != nil

/// A condition that did not become true in time, or a tool that failed.
struct HarnessFailure: Error, CustomStringConvertible {
    let description: String

    init(_ description: String) { self.description = description }
}

/// Polls until the condition returns a value.
///
/// Throws `HarnessFailure` after `seconds`. `state` describes what was observed instead.
func eventually<T>(
    _ what: String, within seconds: Double = 60, state: () async -> String = { "" }, _ answer: () async throws -> T?
) async throws -> T {
    let start = ContinuousClock.now
    let deadline = start + .seconds(seconds)
    while true {
        let asked = ContinuousClock.now
        if let value = try await answer() { return value }
        guard ContinuousClock.now < deadline else {
            throw HarnessFailure("\(what): not within \(seconds) s. \(await state())")
        }
        // Most polls start a process. So the interval grows to a fortieth of the elapsed time, and is longer after a slow
        // poll, which leaves the CPU to the nodes.
        let pause = min(asked.duration(to: .now) * 2, .milliseconds(300))
        try await Task.sleep(for: max(.milliseconds(25), start.duration(to: .now) / 40, pause))
    }
}

/// Polls until the condition is true.
func eventually(
    _ what: String, within seconds: Double = 60, state: () async -> String = { "" }, isTrue: () async throws -> Bool
) async throws {
    let _: Bool = try await eventually(what, within: seconds, state: state) { try await isTrue() ? true : nil }
}
