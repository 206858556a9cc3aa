package import Authorization

/// The operator's settings for cache mounts.
package struct MountSettings: Sendable, Hashable {
    /// The ids of mounts that this node neither replicates nor locks across the cluster; a trailing `*` matches any
    /// suffix.
    package var local: [String] = []
    /// The maximum size of a snapshot.
    ///
    /// A step may wait for the previous step's snapshot, which takes a minute or two at this size.
    package var bytesMax: Int64 = 16 << 30
    /// The time after a mount's last write before it is saved and replicated, so that this happens once per build.
    package var warmReplicaDelay = Duration.seconds(5)
    /// The time in which a change of the members, and then a change of a cache map, reach all nodes (`MountArbiters`).
    package var settleTime = Duration.seconds(10)
    /// This node's tables, which must also allow a scope to inherit a mount with secrets.
    package var scopes = ScopePolicies()

    /// Creates settings that share all mounts.
    package init() {}

    /// Whether the mount with this id is shared with the cluster.
    ///
    /// The Dockerfile frontend prefixes the user's id with a namespace and a slash; both forms match.
    func isShared(_ id: String) -> Bool {
        let forms = [id[...], id.drop { $0 != "/" }.dropFirst()]
        return !local.contains { pattern in
            forms.contains { pattern.hasSuffix("*") ? $0.hasPrefix(pattern.dropLast()) : $0 == pattern }
        }
    }
}
