package import ClusterModel
package import Sodium

/// The configuration of a node's peer transport.
package struct PeerLinkConfiguration: Sendable {
    /// The IP address and port for both UDP and TCP; port 0 picks a free one.
    package var bind: PeerAddress
    package var identity: NodeIdentity
    /// Increases with every start of the node; see `BootID`.
    package var bootID: UInt64
    package var keys: ClusterKeyRing
    /// Nodes with different cluster names ignore each other, even with the same key.
    package var clusterName: String
    package var times: LinkTimeouts
    /// The maximum UDP payload after encryption, in bytes; the first packets to an address are padded to it.
    package var packetLimit = 1_200
    /// The key for dialing, if it is not the primary key.
    var dialKey: ClusterKey?
    var protocolNumber: UInt8 = PeerProtocol.number
    /// Links use AES-GCM if both ends prefer it, and otherwise ChaCha20-Poly1305.
    package var prefersAES: Bool = CPUFeatures.hasAES
    /// The bytes after which this end of a link updates its key.
    var rekeyBytes: Int = 1 << 30
    /// The rate limit for pulls and prefetches on all links together, in bytes per second; nil is no limit.
    ///
    /// Control traffic is exempt.
    package var bulkRateMax: Int?
    /// The maximum number of bulk streams served at once.
    ///
    /// Further ones are queued, with those that block a step first.
    package var servedBulkMax = WireLimits.servedBulkMax
    /// Whether large batches of records are encrypted and decrypted off the event loop's thread.
    package var usesCipherThreads = WireLimits.usesCipherThreads

    package init(
        bind: PeerAddress, identity: NodeIdentity, bootID: UInt64, keys: ClusterKeyRing,
        clusterName: String = "peerbuild", times: LinkTimeouts = LinkTimeouts()
    ) {
        self.bind = bind
        self.identity = identity
        self.bootID = bootID
        self.keys = keys
        self.clusterName = clusterName
        self.times = times
    }
}
