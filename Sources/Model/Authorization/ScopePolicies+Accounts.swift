package import Admission
package import ClusterModel

extension ScopePolicies {
    /// Returns the account that a client's use of a node is charged to; `client` is its verified name or empty.
    package func account(of scope: CacheScope, client: String = "") -> Account {
        untrustedAncestor(of: scope).map { Account(untrusted: $0.components) }
            ?? Account(team: scope.components.first ?? "", client: client)
    }
}
