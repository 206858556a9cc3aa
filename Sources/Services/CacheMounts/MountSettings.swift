package import Authorization
package import ClusterModel

/// The operator's settings for cache mounts.
///
/// In a list of ids, a trailing `*` matches any suffix.
package struct MountSettings: Sendable {
    /// Substrings of the ids of well-known caches whose tools compare content or versions, never modification times.
    private static let knownDownloadCaches: [String] = [
        "go-build", "pkg/mod", "cache/apt", "lib/apt", "cache/apk", "cache/dnf", "cache/yum", "cache/zypp",
        "cache/pacman", "cache/pip", "cache/uv", "pypoetry", "conda/pkgs", ".npm", "pnpm", "yarn", ".bun/", ".m2",
        ".gradle", ".ivy2", "coursier", ".nuget", "cargo/registry", "cargo/git", "ccache", "composer", "bundle/cache",
        ".gem", ".hex", "pub-cache",
    ]

    /// The ids of mounts that this node neither copies nor gives to other nodes.
    package var local: [String] = []
    /// The ids of mounts that one step at a time uses in the whole cluster, so that they never branch.
    package var singleBranch: [String] = []
    /// The ids of further mounts that steps share whatever their sources are.
    package var downloadCaches: [String] = []
    /// Whether other scopes inherit the mounts of the root scope, in which unrelated projects build.
    package var sharesRootScope: Bool = false
    /// The maximum size of a snapshot.
    ///
    /// A step may wait for a snapshot, which takes a minute or two at this size.
    package var bytesMax: Int64 = 16 << 30
    /// The time without a writer after which a directory is saved; the steps of one build usually follow sooner.
    package var snapshotDelay = Duration.seconds(1)
    /// The further time after which it is synced, and its snapshot offered to another node.
    package var replicaDelay = Duration.seconds(4)
    /// This node's tables, which must also allow a scope to inherit a mount with secrets.
    package var scopes: LiveSetting<ScopePolicies> = LiveSetting(ScopePolicies())

    /// Creates settings that share all mounts.
    package init() {}

    /// Whether the mounts of a scope are kept from its descendants.
    func withholdsMounts(of scope: CacheScope) -> Bool { scope.isRoot && !sharesRootScope }

    func isLocal(_ id: String) -> Bool { Self.matches(id, local) }

    func isSingleBranch(_ id: String) -> Bool { Self.matches(id, singleBranch) }

    func isDownloadCache(_ id: String) -> Bool {
        Self.knownDownloadCaches.contains { id.contains($0) } || Self.matches(id, downloadCaches)
    }

    /// The Dockerfile frontend prefixes the user's id with a namespace and a slash; both forms match.
    private static func matches(_ id: String, _ patterns: [String]) -> Bool {
        patterns.contains { pattern in
            [id[...], id.drop { $0 != "/" }.dropFirst()].contains {
                pattern.hasSuffix("*") ? $0.hasPrefix(pattern.dropLast()) : $0 == pattern
            }
        }
    }
}
