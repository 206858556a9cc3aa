/// The operator's limits for the steps of a node.
///
/// The disk limit comes with each operation (`OperationContext`).
package struct StepLimits: Hashable, Sendable {
    /// Far longer than most builds take, so that it ends only steps that hang.
    package static let defaultTimeout = Duration.seconds(6 * 3_600)

    /// Bytes of memory for all steps together; nil derives it from the node's memory, and 0 is no limit.
    package var totalMemoryBytes: Int64?
    /// Bytes of memory for all steps of untrusted scopes; nil is half of the total.
    package var untrustedMemoryBytes: Int64?
    /// Processes and threads of one step; nil derives it from the system's limits, and 0 is no limit.
    package var pids: Int64?
    /// The timeout of a step's process; zero means none.
    package var timeout = Self.defaultTimeout

    package init() {}
}
