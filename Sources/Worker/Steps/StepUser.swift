internal import GoFormats

/// The user and groups of a step, resolved from `/etc/passwd` and `/etc/group` of its root file system.
struct StepUser: Hashable, Sendable {
    var uid: UInt32
    var gid: UInt32
    var supplementaryGroups: [UInt32] = []
    /// The home directory; `/` for a user without an entry.
    var home = "/"

    /// Resolves `uid`, `name`, `uid:gid` or `name:group`; empty is root.
    static func resolve(_ text: String, accounts: UserDatabase) throws(OperationError) -> StepUser {
        let parts = text.cut(at: ":")
        let name: String = parts.before.nonEmpty ?? "0"
        let entry = accounts.user(named: name) ?? UInt32(name).flatMap { accounts.user(id: $0) }
        guard let uid = entry?.uid ?? UInt32(name) else { throw .userNotFound(name) }
        var user = StepUser(uid: uid, gid: entry?.gid ?? 0, home: entry?.home ?? "/")
        if let group = parts.after?.nonEmpty {
            guard let gid = accounts.group(named: group) ?? UInt32(group) else { throw .groupNotFound(group) }
            user.gid = gid
        } else if let entry {
            user.supplementaryGroups = accounts.groups(ofMember: entry.name)
        }
        // The primary group is also a supplementary group, as with initgroups(3).
        if !user.supplementaryGroups.contains(user.gid) { user.supplementaryGroups.insert(user.gid, at: 0) }
        return user
    }
}
