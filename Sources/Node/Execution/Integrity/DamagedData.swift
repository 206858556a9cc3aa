/// Work used data that has been quarantined or revoked since, so it has to start again from its inputs.
package struct DamagedData: Error, CustomStringConvertible {
    /// Each attempt replaces all damaged data that it finds; if there is always more, the disk is failing.
    private static let attemptsMax = 4

    /// Creates the error.
    package init() {}

    package var description: String {
        "stored data of the result was damaged; see `peerbuild status` and the node's log, and check its disk and memory"
    }

    /// Runs `work` again when it throws this error; `isRetry` is false for the first attempt.
    package static func retrying<Value>(_ work: (_ isRetry: Bool) async throws -> Value) async throws -> Value {
        for attempt in 0..<attemptsMax - 1 {
            do { return try await work(attempt > 0) } catch is DamagedData { try Task.checkCancellation() }
        }
        return try await work(true)
    }
}
