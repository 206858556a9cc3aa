package import ClusterModel

/// The stream of lines that the dashboard and `peerbuild top` display; see docs/dev/dashboard-stream.md.
package protocol DashboardStream: Sendable {
    /// Writes the current state and then each change, until the task is cancelled.
    ///
    /// Each chunk has whole lines, and omits hidden builds. Changes that a slow `write` has missed are coalesced.
    ///
    /// - Throws: if there are too many subscribers, or `write` throws.
    func watch(for viewer: BuildViewer, _ write: @escaping @Sendable ([UInt8]) async throws -> Void) async throws
}

/// Reads the history of all nodes in the line format of `DashboardStream`.
package protocol DashboardHistoryReader: Sendable {
    /// Returns a line for each of the `count` newest finished builds.
    func newest(_ count: Int) async -> [UInt8]
    /// Returns the lines of a finished build and its steps; nil if no live node has its record.
    func timeline(of reference: String) async -> [UInt8]?
    /// Returns the JSON for a path below `/live/`, or nil for another path; throws if there is no answer.
    func answer(at path: String, query: [String: String]) async throws -> [UInt8]?
    /// Writes the output of the step whose digest starts with the hex digits `step`, until its build has ended.
    ///
    /// For an empty `step`, it writes that of all steps, with their names.
    ///
    /// - Throws: if no live node has the build, or `write` throws.
    func log(
        of reference: String, step: String, _ write: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws
}
