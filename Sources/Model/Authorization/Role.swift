/// What a client may do; each role includes the ones before it.
package enum Role: String, Sendable, CaseIterable, Comparable {
    case noAccess = "none"
    /// Only `/metrics` and the cluster's load, for monitoring and autoscaling.
    case metrics
    case read
    case build
    case admin

    package static func < (left: Role, right: Role) -> Bool {
        allCases.prefix { $0 != right }.contains(left)
    }
}
