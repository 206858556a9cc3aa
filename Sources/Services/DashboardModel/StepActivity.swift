package import ClusterModel
package import OCI

/// The scheduling details of a vertex that are in neither BuildKit's progress nor the build's report.
package struct StepActivity: Sendable, Hashable {
    /// The prefix of the progress message that a step shows while another build runs it.
    package static let followingWait = "waiting for another build"

    /// The build that requested the execution first; empty if that belongs to a scope that must stay hidden.
    package var build: String?
    /// The scope of that build.
    package var scope = CacheScope.root
    /// The cache key, which equal steps of other coordinators share.
    package var key: Digest?
    /// The time at which its inputs were ready and it started to wait for a node, in nanoseconds since 1970.
    package var queued: Int64?
    /// The time at which it got a slot.
    package var ran: Int64?
    /// The reason of its current wait, once that has lasted a second.
    package var wait: String?
    /// The estimated duration from earlier steps with the same name, if the coordinator has seen any.
    package var expectedSeconds: Double?

    package init() {}
}
