/// An operator's choices about the cache mounts of the cluster.
package struct MountSettings: Sendable, Hashable {
    /// Ids of mounts that this node neither gives, takes nor locks in the cluster; `*` at the end stands for any rest.
    package var local: [String] = []
    /// Bytes of the largest snapshot: a step waits for that of the step before it, here for a minute or two.
    package var bytesMax: Int64 = 16 << 30
    /// A mount is replicated to idle nodes when no step has left it for so long: once for a build, not for each step.
    package var warmReplicaDelay = Duration.seconds(5)

    /// Shares all mounts.
    package init() {}

    /// Whether the mount with this id belongs to the cluster.
    ///
    /// The Dockerfile frontend puts a namespace and a slash before the id that people write; both forms count.
    func isShared(_ id: String) -> Bool {
        let forms = [id[...], id.drop { $0 != "/" }.dropFirst()]
        return !local.contains { pattern in
            forms.contains { pattern.hasSuffix("*") ? $0.hasPrefix(pattern.dropLast()) : $0 == pattern }
        }
    }
}
