internal import ClusterModel
internal import Gossip
internal import OCI
internal import Cluster
internal import Solver
internal import Transfer
internal import Worker

/// Replicates cache mounts at once, for a drain or for the failover of a build, to nodes that stay.
package actor MountGiver {
    /// Nodes that may refuse one mount in a pass.
    private static let takersMax = 4

    private let mounts: ClusterMounts
    /// The node that has confirmed a merge, and the writes that it covers, by the key of the mount.
    private var keepers: [String: (node: PeerID, vector: VersionVector)] = [:]
    /// Mounts of the last pass with writes that no node in service has.
    package private(set) var left = 0
    /// Why a mount was not taken, the last time that happened.
    package private(set) var obstacle: String?

    /// Begins without knowledge of other replicas.
    package init(_ mounts: ClusterMounts) { self.mounts = mounts }

    private var takers: [PeerID] { mounts.dialer.livePeers.filter { !$0.load.isDraining }.map(\.id) }

    /// Offers each mount with writes that no keeper has; ends early when the task is cancelled.
    ///
    /// With `ids`, only the mounts with those ids are offered.
    package func pass(only ids: Set<String>? = nil) async {
        let chosen = mounts.all.filter { ids?.contains($0.facts.id) != false }
        for mount in chosen where mounts.isExchanged(mount.facts.id) { await mounts.save(mount) }
        var (lacking, unsaved) = ([(key: String, vector: VersionVector)](), 0)
        for key in Set(chosen.map(\.directory.key)).sorted() {
            let status = mounts.status(of: key)
            let isKept = keepers[key].map { $0.vector.covers(status.vector) && takers.contains($0.node) } ?? false
            if !status.vector.isEmpty, !isKept { lacking.append((key, status.vector)) }
            guard let failure = status.failure else { continue }
            unsaved += 1
            obstacle = "a cache mount cannot be saved: \(failure.reason)"
        }
        left = lacking.count + unsaved
        if left > 0, takers.isEmpty { obstacle = "no other node takes copies" }
        for (key, vector) in lacking where !Task.isCancelled { await give(key, vector) }
    }

    private func give(_ key: String, _ vector: VersionVector) async {
        let replicas = mounts.replicas(of: key).map(\.facts)
        let (id, bytes) = (replicas.first?.id ?? "", replicas.compactMap(\.snapshot?.layer.bytes).max() ?? 0)
        // These nodes are offered spares, so the first one mostly has the writes already.
        for taker in RendezvousHash.ranked(takers, for: ClusterMounts.name(of: key)).prefix(Self.takersMax) {
            do {
                try await mounts.peers.request(.replicate(id: id, bytes: bytes, isUrgent: true), about: key, at: taker)
                keepers[key] = (taker, vector)
                left -= 1
                return
            } catch {
                guard !Task.isCancelled else { return }
                obstacle = "node \(mounts.dialer.name(of: taker)) did not take the cache mount \(id): \(error)"
            }
        }
    }
}
