internal import Cluster
internal import ClusterCache
internal import ClusterKeys
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import Logging
internal import Login
internal import Tasks
internal import Worker

/// The first parts of a node: its root directory, its links to peers, and who may use it.
struct ClusterParts: Sendable {
    let settings: NodeConfiguration
    let logger: Logger
    let jobs = TaskRegistry()
    let counters = RuntimeCounters()
    /// Gets a value when the node's load should be announced at once.
    let loadRequests = LatestValue<Void>()
    let root: NodeRoot
    let peers: PeerNetwork
    let claims: ClaimServer
    let claimClient: ClaimClient
    /// Nil without seeds.
    let seedTimeout: Duration?
    let rootMembers: RootMembers
    let revoked: RevokedIdentities
    let logins: LoginService
    let signIns: SignInService

    var stores: NodeStores { root.stores }
    var cluster: ClusterShell { peers.cluster }

    /// Opens the root directory, cleans up after a crash, and binds the peer port.
    init(_ settings: NodeConfiguration, logger: Logger) async throws {
        self.settings = settings
        self.logger = logger
        try FormerRevocationList.refuse(in: settings.root)
        root = try NodeRoot(settings, logger)
        peers = try await PeerNetwork(settings, root: root, jobs: jobs, logger: logger) { [loadRequests] in
            loadRequests.put(())
        }
        let cluster = peers.cluster
        claims = ClaimServer { await cluster.waitAfterPause() }
        claimClient = ClaimClient(claimServer: claims, dialer: cluster, logger: logger)
        seedTimeout = settings.cluster.join.isEmpty ? nil : settings.cluster.seedTimeout
        rootMembers = RootMembers(
            selfID: root.selfID, isRootless: ContainerExecutor.isRootless, path: root.path + "/root-members.json",
            seedTimeout: seedTimeout, logger: logger)
        revoked = try RevokedIdentities(
            maps: peers.maps, authenticatesClients: settings.api.authenticatesClients,
            seedTimeout: seedTimeout ?? .zero, remembersPeers: !peers.remembered.isEmpty, logger: logger)
        logins = LoginService(
            settings.login, policies: settings.scopes, sign: settings.process.signCertificate,
            dialer: cluster,
            isRevoked: { [revoked] in revoked.revokes($0) }, jobs: jobs, logger: logger)
        signIns = try SignInService(
            logins, pageURL: settings.http.dashboardURL, authorityPath: settings.api.tlsCA, tokens: peers.tokens,
            maps: peers.maps)
    }

    /// Returns nil unless the node authenticates clients.
    func revocationGate(bucket: (any CacheBucket)?) -> RevocationGate? {
        guard let outside = settings.revocationsOutsideRoot else { return nil }
        var isBucketRead: (@Sendable () -> Bool)?
        if let bucket { isBucketRead = { bucket.isUsable } }
        return RevocationGate(
            identities: revoked, root: root.path, outside: outside, remembered: peers.remembered, dialer: cluster,
            isBucketRead: isBucketRead, logger: logger)
    }
}
