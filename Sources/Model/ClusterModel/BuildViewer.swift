/// The builds that a client may see, by their cache scopes.
package struct BuildViewer: Sendable {
    /// Sees the builds of all scopes.
    package static let unrestricted = BuildViewer(.root)

    package let scope: CacheScope
    /// The further scopes of a person who has signed in to the dashboard.
    package let otherScopes: [CacheScope]
    private let includesDescendants: Bool
    /// Records that the client named something that belongs to another scope or client.
    package let auditDenial: @Sendable () -> Void

    package init(
        _ scope: CacheScope, otherScopes: [CacheScope] = [], includesDescendants: Bool = true,
        auditDenial: @escaping @Sendable () -> Void = {}
    ) {
        self.scope = scope
        self.otherScopes = otherScopes
        self.includesDescendants = includesDescendants
        self.auditDenial = auditDenial
    }

    package var seesAll: Bool { scope.isRoot && includesDescendants }

    /// Whether a list for the client includes the builds of a scope.
    package func sees(_ other: CacheScope) -> Bool {
        includesDescendants ? scope.contains(other) || otherScopes.contains { $0.contains(other) } : scope == other
    }

    /// Like `sees`, for a build that the client has named; a denial is audited.
    package func mayAccess(_ other: CacheScope) -> Bool {
        if !sees(other) { auditDenial() }
        return sees(other)
    }
}
