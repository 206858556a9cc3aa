/// The cluster as the live page and `peerbuild top` show it: a stream of lines, which docs/how-to/dashboard.md describes.
package protocol DashboardStream: Sendable {
    /// Writes all that goes on, then each change, until the task is cancelled.
    ///
    /// Each piece has whole lines. Changes that a slow `write` has missed become one.
    ///
    /// - Throws: when too many watch already, and what `write` throws.
    func watch(_ write: @escaping @Sendable ([UInt8]) async throws -> Void) async throws
}

/// Builds of any node as the history has them, in the lines of `LiveCluster`.
package protocol RecordedBuilds: Sendable {
    /// A line for each of the newest builds that have ended.
    func newest() async -> [UInt8]
    /// The lines of a build that has ended and of its steps; nil when no live node has its record.
    func timeline(of reference: String) async -> [UInt8]?
    /// The reasons for which the step of a digest was not cached, as a JSON object; it has an `error` when nobody knows.
    func why(of reference: String, step: String) async -> [UInt8]
    /// Writes the output of the step whose digest begins with the hex digits `step`, until its build has ended.
    ///
    /// - Throws: when no live node has the build, and what `write` throws.
    func log(
        of reference: String, step: String, _ write: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws
}
