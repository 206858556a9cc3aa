package import Authorization
internal import Cluster
internal import ClusterCache
internal import ClusterKeys
package import ClusterModel
internal import Gossip
package import Interfaces
package import Sodium
package import Telemetry
internal import Wire
package import Worker

extension NodeConfiguration {
    /// Dependencies and values that the process supplies.
    ///
    /// Users cannot set them.
    package struct ProcessValues: Sendable {
        /// The contents of `cluster.keyFile`, or nil without one.
        package var keys: ClusterKeyRing?
        /// The key of a node without a key file, which the nodes of one account share; if nil, a random one is used.
        package var accountKey: ClusterKey?
        /// The address that the HTTP server is bound to, or nil if it is off.
        package var httpAddress: PeerAddress?
        package var httpHasTLS = false
        /// Whether the node runs in PeerBuild's container image, where clients cannot reach its own addresses.
        package var isInContainer = false
        /// The DNS names and IP addresses in the node's certificate.
        package var certifiedHosts: [String] = []
        /// The builds of the client API, which peers may follow and cancel; nil without one.
        package var runningBuilds: (any RunningBuilds)?
        /// Returns the configuration files that differ from those that the node has started with.
        package var changedFiles: @Sendable () -> [String] = { [] }
        /// Nil without `login.authorityKey`.
        package var signCertificate: CertificateSigner?
        /// Nil without `login.authorityKey`.
        package var nodeIssuer: (any NodeCertificateIssuer)?
        /// Returns the lifetimes of the certificates in a PEM file.
        package var certificateLifetimes: @Sendable (_ path: String) -> [CertificateLifetime] = { _ in [] }
        /// Parses a text of the cluster's settings, and returns its errors.
        package var parseSettings: @Sendable (String) -> (document: SettingsDocument, problems: [String]) = { _ in
            (SettingsDocument(), ["this program cannot read the cluster's settings"])
        }
        /// Whether `api.tlsCA` has a CA that `peerbuild cert init` did not make.
        package var trustsExternalCA: @Sendable () -> Bool = { false }
        /// Checks the certificates of the client API and of registries, for `peerbuild doctor`.
        package var checkCertificates: @Sendable () -> [Finding] = { [] }
        /// Creates the CA of one step's recording proxy.
        package var makeProxyAuthority: (@Sendable () throws -> ProxyAuthority)?
        /// Sends files to the clients of other coordinators.
        ///
        /// Nil without a client API.
        package var treeSender: (any TreeSender)?
        /// The queue for the node's spans.
        ///
        /// Nil without a trace collector.
        package var spans: SpanQueue?
        package var version = ""
        /// The Unix time at startup.
        package var startSeconds: UInt32 = 0
        /// Returns the time since 1970, which numbers the gossip periods.
        ///
        /// It may jump.
        package var wallClock: @Sendable () -> Duration = { MembershipShell.systemWallClock }
        package var randomSeed: UInt64 = 0
        /// The interval between renewals of the leases that the node holds at peers.
        ///
        /// A lease lasts 30 s.
        package var leaseRenewalInterval = LeaseRenewal.defaultInterval
        /// The time within which a build marks a result as needed after finding it.
        ///
        /// GC waits this long before it evicts.
        package var evictionDelay = Duration.milliseconds(500)
    }
}
