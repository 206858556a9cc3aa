internal import Authorization
internal import Bucket
internal import Cluster
internal import ClusterKeys
internal import ClusterModel
internal import Foundation
internal import GoFormats
internal import Gossip
internal import Login
internal import Sodium
internal import TextFiles

/// The parts of a node that admit machines, and renew their certificates.
struct JoinParts: Sendable {
    /// The members that a new machine tries.
    private static let membersMax: Int = 32

    let tokens: JoinTokens
    let service: JoinService
    let renewal: CertificateRenewal

    init(_ base: ClusterParts) throws {
        let (settings, peers): (NodeConfiguration, PeerNetwork) = (base.settings, base.peers)
        let ttl: LiveSetting<Duration> = base.live.setting { $0.configuration.cluster.certificateTTL }
        tokens = try JoinTokens(maps: peers.maps, keys: peers.keys, authorityPath: settings.api.tlsCA)
        service = JoinService(
            base.logins, tokens: tokens, removal: base.removal, issuer: settings.process.nodeIssuer, certificateTTL: ttl
        ) { try Self.describeCluster(settings, peers) }
        let path: String = Enrollment(root: settings.root).path(.certificate)
        renewal = CertificateRenewal(
            of: settings.api.tlsCertificate == path ? path : nil,
            lifetime: { settings.process.certificateLifetimes(path).first }, issuer: settings.process.nodeIssuer,
            ttl: ttl, dialer: peers.cluster, logger: base.logger)
    }

    private static func describeCluster(
        _ settings: NodeConfiguration, _ peers: PeerNetwork
    ) throws -> JoinResponse.Cluster {
        let own: MemberSnapshot = MemberSnapshot(id: peers.cluster.selfID, name: settings.name, address: peers.address)
        let others: [MemberSnapshot] = peers.cluster.livePeers.shuffled().prefix(membersMax).map {
            MemberSnapshot(id: $0.id, name: $0.name, address: $0.address)
        }
        let bucketKey: String? =
            try settings.bucket.keyFile.map { try TextFile.read($0) }
            ?? ProcessInfo.processInfo.environment[BucketSettings.keyVariable]
        return JoinResponse.Cluster(
            keyRing: Data(peers.keys.ring.encoded()), members: [own] + others, settings: settings.inheritedValues,
            bucketKey: settings.bucket.url == nil ? nil : bucketKey)
    }
}
