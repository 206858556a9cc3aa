package import ClusterModel
package import Gossip

/// The names under which nodes serve each other; the first thing that is said on a stream.
package enum PeerService: String, Sendable, CaseIterable {
    case have, claim, offer, execute, export, session, content, layer, blob
    /// The same as `export`, for results with attestations.
    case attestedExport
    /// Tells a holder that it sent wrong bytes for a layer or blob; it answers once it has verified its copy.
    case corruption
    /// Fetches a tree that a later step will read.
    case prefetch
    /// Keeps layers that somebody is coming for.
    case lease
    /// Asks a peer to compare the results that both made while they were apart.
    case reunion
    /// Replicates the table of refreshed and revoked cache keys.
    case invalidations
    /// Asks a peer to keep copies of results.
    case copies
    /// Takes a peer out of service, or back.
    case drain
    /// Blobs of registries, which one node pulls for all.
    case image
    /// Pages of a cache-map digest.
    case digests
    /// Push/pull of the membership.
    case gossip
    /// Key rings, both ways.
    case keys
    /// Records of builds.
    case history
    /// The things that go on at a node, for the live page at another one.
    case live
    /// Has a holder write layers to a cache outside the cluster.
    case cachePush
    /// Replicas of cache mounts.
    case mounts
    /// Copies of clients' directories.
    case directories
    /// The run times of steps.
    case times
    /// What a node keeps between builds: to tell or to remove it.
    case usage
    /// Exchanges full-size packets, to find out whether transfers work.
    case echo
    /// The checks of `peerbuild doctor`.
    case doctor

    /// Whose turn it is when streams share a link.
    var priority: StreamPriority {
        switch self {
        case .layer, .blob, .image: .pull
        case .invalidations, .corruption: .control
        case .have, .claim, .offer, .execute, .export, .session, .content, .lease, .prefetch, .digests, .gossip, .keys,
            .reunion, .attestedExport, .history, .cachePush, .directories, .usage, .copies, .drain, .mounts, .times,
            .live, .echo, .doctor:
            .control
        }
    }
}

/// The cluster as the other parts of a node need it: who is there, and a stream to them.
package protocol PeerDialer: AnyObject, Sendable {
    var selfID: PeerID { get }
    /// Members that answer and whose transfers do not stall, without this node, by id.
    var livePeers: [Member] { get }
    /// Opens a stream to a live peer.
    func open(_ service: PeerService, to peer: PeerID, priority: StreamPriority) async throws -> any PeerStream
    /// What a node is called, for people.
    func name(of peer: PeerID) -> String
}

extension PeerDialer {
    /// Opens a stream with the priority that its service has as a rule.
    package func open(_ service: PeerService, to peer: PeerID) async throws -> any PeerStream {
        try await open(service, to: peer, priority: service.priority)
    }

    /// Whether `localhost` means the same machine to all live nodes: they reach each other over loopback.
    package var sharesLoopback: Bool {
        livePeers.allSatisfy { $0.address.host.hasPrefix("127.") || $0.address.host == "::1" }
    }

    /// Whether the peer answers, as far as this node knows; it is live itself.
    package func isLive(_ peer: PeerID) -> Bool { peer == selfID || livePeers.contains { $0.id == peer } }
}
