package import Cluster
internal import ClusterModel
package import ContentStore
internal import Gossip
package import ImageSource
package import Logging
package import OCI
package import Registry
internal import Synchronization
internal import Worker

/// Blobs of registries, pulled once for the cluster and handed on among its nodes, while they arrive.
package final class ImageShare: ImageSharing {
    /// An owner that says nothing for this long is given up; it says at least that it is waiting, every `pulse`.
    ///
    /// Longer than a link takes to notice that its other end is gone.
    static let ownerIdleTimeout = Duration.seconds(30)
    /// A question whether a node has a blob is answered at once.
    static let holderTimeout = Duration.seconds(5)
    static let keepaliveInterval = Duration.seconds(3)
    /// How long a peer waits for a node that itself waits for the blob's owner.
    ///
    /// Two nodes with other views of the cluster may wait for each other: this is the end of it.
    static let followTimeout = Duration.seconds(6)
    /// Logins and tokens that an owner may request for one blob: a few for each mirror and each retry.
    static let credentialsRequestsMax = 64
    /// Blobs that are on their way at once; more are refused to peers.
    static let inFlightMax = 256

    let content: ContentStore
    let registry: RegistryClient
    let resolutions: ResolutionCache
    let dialer: any PeerDialer
    let counters: RuntimeCounters
    /// Which nodes have sent wrong bytes, of blobs or of layers.
    let reputation: PeerReputation
    /// Whether members hear logins of this node's clients: only those that have proved a cluster key.
    ///
    /// Without them they get what the registry gives to everybody, and the rest comes here from the registry.
    let hasClusterKey: Bool
    let logger: Logger
    /// Blobs that are on their way: who leads a flight here takes it out, or puts a new one in its place.
    let transfers = Mutex<[Digest: InFlightBlob]>([:])

    package init(
        content: ContentStore, registry: RegistryClient, resolutions: ResolutionCache, dialer: any PeerDialer,
        counters: RuntimeCounters, reputation: PeerReputation, hasClusterKey: Bool, logger: Logger
    ) {
        self.content = content
        self.registry = registry
        self.resolutions = resolutions
        self.dialer = dialer
        self.counters = counters
        self.reputation = reputation
        self.hasClusterKey = hasClusterKey
        self.logger = logger
    }

    func transfer(of blob: Digest) -> InFlightBlob? { transfers.withLock { $0[blob] } }

    package func fetchBlob(_ blob: Descriptor, from source: SharedSource) async throws {
        while !content.contains(blob.digest) {
            try Task.checkCancellation()
            // An owner on another machine would ask the registry on its own loopback.
            let isPrivate = RegistryClient.isLoopback(source.reference.host) && !dialer.sharesLoopback
            let plan = plan(for: blob.digest, skipsOwners: isPrivate)
            let (transfer, isLeader) = try begin(blob, plan)
            // After another's failure this build tries itself: it may have the login that the other lacked.
            guard isLeader else {
                _ = try await transfer.outcome()
                continue
            }
            try await lead(transfer, blob, plan, source)
        }
    }

    func plan(for blob: Digest, skipsOwners: Bool) -> SharePlan {
        SharePlan(
            for: blob, own: dialer.selfID, peers: dialer.livePeers.map(\.id), distrusted: reputation.distrustedPeers,
            skipsOwners: skipsOwners)
    }

    /// The blob's flight, and whether the caller has to lead it.
    func begin(_ blob: Descriptor, _ plan: SharePlan) throws -> (transfer: InFlightBlob, isLeader: Bool) {
        let fresh = InFlightBlob(writer: try content.ingest(), bytesMax: blob.size)
        if plan.leadsToRegistry { fresh.enter(.holders) }
        return transfers.withLock { transfers in
            if let known = transfers[blob.digest] { return (known, false) }
            transfers[blob.digest] = fresh
            return (fresh, true)
        }
    }

    var isBusy: Bool { transfers.withLock { $0.count >= Self.inFlightMax } }

    package func resolutionFromPeers(of reference: Reference, to credentialsHashes: Set<CredentialsHash>) async -> CachedResolution? {
        for member in dialer.livePeers {
            // Who hears a mark can try passwords on it.
            let request = ShareMessage.resolve(
                reference.description, credentialsHashes: hasClusterKey ? credentialsHashes.map(\.digest).sorted() : [])
            let response = try? await dialer.withStream(.image, to: member.id) { stream in
                try await stream.send(request.proto)
                return try await next(on: stream, within: Self.holderTimeout)
            }
            guard case .resolution(let descriptor, let age) = response else { continue }
            return CachedResolution(
                descriptor: descriptor, age: .seconds(Int64(age)), node: "node " + member.metadata.name)
        }
        return nil
    }
}
