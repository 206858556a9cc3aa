/// A node's settings for saved images.
package struct SavedImageSettings: Hashable, Sendable {
    /// The registry host that is the cluster's own without any configuration.
    package static let builtInName = "peerbuild.internal"

    /// The further registry hosts that are the cluster's own, each `HOST` or `HOST:PORT`.
    package var registryNames: [String] = []
    /// The time for which an image is kept.
    package var ttl = Duration.seconds(7 * 86_400)
    /// The most bytes of distinct blobs in the cluster's saved images; zero refuses every save, nil follows the disks.
    package var quota: Int64?
    /// The time for which a holder may be absent or draining before it is replaced, which allows for a restart.
    package var repairDelay = Duration.seconds(60)

    package init() {}

    /// Returns the quota of a cluster whose members' caches may have these sizes.
    ///
    /// By default, the two copies of all images take at most a quarter of the total.
    package func quota(forCaches capacities: [Int64]) -> Int64 {
        quota ?? capacities.reduce(0, +) / (capacities.count > 1 ? 8 : 4)
    }

    /// Whether a registry host, with its port if it has one, is the cluster's own.
    package func isOwn(host: String) -> Bool {
        let host = host.lowercased()
        return host == Self.builtInName || registryNames.contains { $0.lowercased() == host }
    }
}

/// Adds images to the cluster's index of saved images.
package protocol SavedImageWriter: Sendable {
    /// Pins images at two nodes and announces them to all, and returns warnings for the client.
    ///
    /// Each image's `holders` are the nodes that have its blobs now; none means this node. Its `created` and `expires`
    /// are replaced. `confirm` is called directly before the tags are written, and prevents that by throwing.
    func save(_ images: [SavedImage], confirm: @Sendable () async throws -> Void) async throws -> [String]
}
