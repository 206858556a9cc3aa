package import OCI

/// A vertex's way to its result, as far as neither BuildKit's progress nor the build's report tell it.
package struct StepActivity: Sendable, Hashable {
    /// The beginning of the line of progress that a step shows while another build runs it.
    package static let followingWait = "waiting for another build"

    /// The build that it runs for first.
    package var build: String?
    /// Its cache key, which equal steps of other homes have too.
    package var key: Digest?
    /// When its inputs were made, and it only lacked a node; nanoseconds since 1970.
    package var queued: Int64?
    /// When it got its slot.
    package var ran: Int64?
    /// The reason of its present wait, once that has lasted a second.
    package var wait: String?
    /// Seconds that steps of its name took before, as far as its home has seen any.
    package var expectedSeconds: Double?

    package init() {}
}
