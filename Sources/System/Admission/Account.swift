/// Whom the use of a resource is charged to: a path in a tree, from the widest group to the client or scope itself.
///
/// Untrusted scopes have a subtree of their own, beside the teams. So they count as one however many there are, and
/// what they hold is not charged to the trusted scopes that contain them.
package struct Account: Hashable, Sendable {
    struct Level: Hashable, Sendable {
        /// Unique in the tree, and worded for messages.
        var name: String
        /// The part that it must leave to its siblings of what they do not hold yet, in eighths.
        var reservedEighths: Int
    }

    /// The unauthenticated clients of the root scope, who may use all of a resource.
    package static let root = Account(team: "")

    let levels: [Level]
    /// The unit that has an equal claim to slots and memory: a team, or the untrusted scopes below one scope.
    ///
    /// Neither logins nor a narrower scope give a client another one.
    package let tenant: String
    package let isUntrusted: Bool

    /// The account of a trusted client; `team` is its top-level scope, and `client` its verified name or empty.
    package init(team: String, client: String = "") {
        let group = team.isEmpty ? "the root scope" : "scope \(team)"
        let names = client.isEmpty ? (team.isEmpty ? [] : [group]) : [group, "client \"\(client)\" of \(group)"]
        levels = names.map { Level(name: $0, reservedEighths: 1) }
        tenant = team
        isUntrusted = false
    }

    /// The account of an outermost untrusted scope, given by the names in its path.
    package init(untrusted path: [String]) {
        tenant = path.prefix(max(1, path.count - 1)).joined(separator: "/") + "/*"
        isUntrusted = true
        levels = [
            Level(name: "all untrusted scopes", reservedEighths: 4),
            Level(name: "the untrusted scopes of team \(path.first ?? "")", reservedEighths: 1),
            Level(name: "the untrusted scopes \(tenant)", reservedEighths: 1),
            Level(name: "untrusted scope \(path.joined(separator: "/"))", reservedEighths: 6),
        ]
    }
}
