internal import Cluster
internal import ClusterCache
internal import ClusterKeys
internal import ClusterModel
internal import Execution
internal import Gossip
internal import Interfaces
internal import Logging
internal import Login
internal import Tasks
internal import Worker

/// The first parts of a node: its root directory, its links to peers, and who may use it.
struct ClusterParts: Sendable {
    /// The node's own configuration; `live` has what the cluster's settings can change.
    let settings: NodeConfiguration
    let live: LiveSettings
    let logger: Logger
    let jobs = TaskRegistry()
    let counters = RuntimeCounters()
    /// Gets a value when the node's load should be announced at once.
    let loadRequests = LatestValue<Void>()
    let root: NodeRoot
    let peers: PeerNetwork
    let settingsService: SettingsService
    let reports: NodeReports
    let removal: NodeRemoval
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
    init(_ settings: NodeConfiguration, live: LiveSettings, logger: Logger) async throws {
        self.live = live
        self.settings = settings
        self.logger = logger
        try FormerRevocationList.refuse(in: settings.root)
        root = try NodeRoot(settings, logger)
        peers = try await PeerNetwork(settings, root: root, jobs: jobs, logger: logger) { [loadRequests] in
            loadRequests.put(())
        }
        let cluster = peers.cluster
        let reportRequests: LatestValue<Void> = LatestValue()
        settingsService = try SettingsService(live, maps: peers.maps, logger: logger) {
            [loadRequests] in
            reportRequests.put(())
            loadRequests.put(())
        }
        // Peers give credentials to a node without this mark, so the first announcement must have it.
        if live.current.configuration.isUntrustedNode {
            await cluster.announce { $0.capabilities.formUnion(.untrusted) }
        }
        reports = try NodeReports(live, peers: peers, requests: reportRequests)
        removal = try await NodeRemoval(maps: peers.maps, cluster: cluster, keys: peers.keys, logger: logger)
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
            live.setting { $0.configuration.login }, policies: live.scopes, sign: settings.process.signCertificate,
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
