/// What a client may do; each role includes the ones before it.
package enum Role: String, Sendable, CaseIterable, Comparable {
    case noAccess = "none"
    case read
    case build
    case admin

    package static func < (left: Role, right: Role) -> Bool {
        allCases.prefix { $0 != right }.contains(left)
    }
}
