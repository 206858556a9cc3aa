package import CacheMap
package import OCI
internal import Synchronization

/// Holds the results of running builds: the solver of a coordinator.
package protocol ResultUser: AnyObject, Sendable {
    /// The local layers that its builds still need.
    var neededLocalLayers: Set<Digest> { get async }
    /// Applies new invalidations; this node's later builds wait for it.
    func invalidated(_ invalidations: [Invalidation]) async
    /// Keeps later builds from sharing its results, which `cache revoke` may have selected.
    func resultsRevoked() async
}

/// The users of a node's results, which garbage collection and invalidations must take into account.
///
/// A user adds itself before its first build looks anything up, and removes itself when its last one has ended.
package final class ResultUsers: Sendable {
    private let users = Mutex<[any ResultUser]>([])

    package init() {}

    package func insert(_ user: any ResultUser) {
        users.withLock { users in if !users.contains(where: { $0 === user }) { users.append(user) } }
    }

    package func remove(_ user: any ResultUser) { users.withLock { $0.removeAll { $0 === user } } }

    var all: [any ResultUser] { users.withLock { $0 } }

    /// Returns a test for the layers that running builds of this node or of a peer need.
    package func needs(leasedBy records: RecordIndex) async -> @Sendable (Digest) -> Bool {
        let awaited = await neededLayers()
        return { awaited.contains($0) || records.isLeased($0) }
    }

    func neededLayers() async -> Set<Digest> {
        var layers: Set<Digest> = []
        for user in all { layers.formUnion(await user.neededLocalLayers) }
        return layers
    }
}
