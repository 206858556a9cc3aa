internal import ClusterModel
internal import OCI
internal import Scheduler

/// The order in which a node tries the sources of a registry blob, so that the cluster pulls it from the registry once.
///
/// All nodes compute the same ranking of members for each blob. The first one is the blob's owner, which pulls it for
/// all. A node that is asked to act as the owner never asks another owner, so waits cannot form a cycle.
struct SharePlan: Equatable {
    /// One source from which a blob is pulled.
    enum Step: Equatable {
        /// Ask this node to pull the blob for the cluster.
        case owner(PeerID)
        /// Ask this node whether it has the blob.
        case holder(PeerID)
        case registry

        var peer: PeerID? {
            switch self {
            case .owner(let peer), .holder(let peer): peer
            case .registry: nil
            }
        }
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
        let ranking = RendezvousHash.ranked([own] + peers.filter { !distrusted.contains($0) }, for: blob)
        let others = ranking.filter { $0 != own }
        let owners = skipsOwners ? [] : Array(ranking.prefix(Self.ownersMax).prefix { $0 != own })
        let first = others.prefix(owners.count < Self.ownersMax ? Self.holdersBeforeRegistryMax : 0)
        let last = others + RendezvousHash.ranked(peers.filter(distrusted.contains), for: blob)
        let beforeRegistry: [Step] = owners.map(Step.owner) + first.map(Step.holder)
        steps = beforeRegistry + [.registry] + last.map(Step.holder)
    }
}
