/// The builds that a client may see, by their cache scopes.
package struct BuildViewer: Sendable {
    /// Sees the builds of all scopes.
    package static let unrestricted = BuildViewer(.root)

    package let scope: CacheScope
    private let includesDescendants: Bool
    /// Records that the client named something that belongs to another scope or client.
    package let auditDenial: @Sendable () -> Void

    package init(
        _ scope: CacheScope, includesDescendants: Bool = true, auditDenial: @escaping @Sendable () -> Void = {}
    ) {
        self.scope = scope
        self.includesDescendants = includesDescendants
        self.auditDenial = auditDenial
    }

    package var seesAll: Bool { scope.isRoot && includesDescendants }

    /// Whether a list for the client includes the builds of a scope.
    package func sees(_ other: CacheScope) -> Bool { includesDescendants ? scope.contains(other) : scope == other }

    /// Like `sees`, for a build that the client has named; a denial is audited.
    package func mayAccess(_ other: CacheScope) -> Bool {
        if !sees(other) { auditDenial() }
        return sees(other)
    }
}
