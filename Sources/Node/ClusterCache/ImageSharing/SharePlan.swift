internal import ClusterModel
internal import OCI

/// The order in which a node tries the sources of a registry blob, so that the cluster pulls it from the registry once.
///
/// All nodes compute the same ranking of members for each blob. The first one is the blob's owner, which pulls it for
/// all. A node that is asked to act as the owner never asks another owner, so waits cannot form a cycle.
struct SharePlan: Equatable {
    enum Step: Equatable {
        /// Ask this node to pull the blob for the cluster.
        case owner(PeerID)
        /// Ask these nodes in turn whether they have the blob.
        case holders([PeerID])
        case registry
    }

    /// The number of owners that are tried before the registry.
    static let ownersMax = 2
    /// The number of nodes that an owner asks before the registry.
    ///
    /// Previous owners rank near the top, so a few are enough even in a large cluster.
    static let holdersBeforeRegistryMax = 16

    let steps: [Step]

    /// Creates the plan for a blob.
    ///
    /// `skipsOwners` is true if this node was asked to be the owner, or if the first attempt returned corrupt data.
    /// `peers` are the live peers without `own`. The `distrusted` ones are never owners and are tried last.
    init(for blob: Digest, own: PeerID, peers: [PeerID], distrusted: Set<PeerID> = [], skipsOwners: Bool) {
        func ranked(_ nodes: [PeerID]) -> [PeerID] {
            nodes.sorted {
                (RendezvousHash.weight(of: $0, for: blob), $0) > (RendezvousHash.weight(of: $1, for: blob), $1)
            }
        }
        let ranking = ranked([own] + peers.filter { !distrusted.contains($0) })
        let others = ranking.filter { $0 != own }
        let owners = skipsOwners ? [] : Array(ranking.prefix(Self.ownersMax).prefix { $0 != own })
        var steps = owners.map(Step.owner)
        if owners.count < Self.ownersMax {
            let holders = Array(others.prefix(Self.holdersBeforeRegistryMax))
            if !holders.isEmpty { steps.append(.holders(holders)) }
        }
        steps.append(.registry)
        let last = others + ranked(peers.filter(distrusted.contains))
        if !last.isEmpty { steps.append(.holders(last)) }
        self.steps = steps
    }

    /// Whether other nodes may wait for this plan, because it leads to the registry rather than to another owner.
    var leadsToRegistry: Bool {
        if case .owner = steps.first { false } else { true }
    }
}
