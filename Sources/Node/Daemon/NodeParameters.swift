internal import Cluster
internal import ClusterCache
internal import ClusterKeys
package import ClusterModel
internal import Execution
package import GarbageCollection
internal import Gossip
package import HTTP
internal import History
package import Interfaces
package import OCI
package import Registry
internal import Scheduler
package import Sodium
internal import Solver
package import Telemetry
package import Worker

/// Everything that a node is told at its start, checked.
package struct NodeParameters: Sendable {
    package var name: String
    /// Directory of the node's state; one process a root.
    package var root: String
    /// Address of gossip and peer links; port 0 takes a free one.
    package var bind: PeerAddress
    /// What peers are told, if not the bound address: at most 3, the best first.
    package var advertise: [PeerAddress]
    /// Seeds, `host:port`; names are looked up.
    package var join: [String]
    /// How long a node with seeds that has reached no other node reports that it is not ready.
    package var seedTimeout = Duration.seconds(30)
    /// How long a step of this node's builds waits for a node that can run it.
    package var placementTimeout = Duration.zero
    /// Whether nodes on this node's links are found by multicast DNS, and find this one.
    package var usesMulticastDNS: Bool
    /// Whether another node gets a copy of the directories that this node's clients send, for the case that this one dies.
    package var copiesContexts = true
    package var keys: ClusterKeyRing
    /// Longest time that a drain takes, unless it names its own; with zero a node that is told to stop does so at once.
    package var drainLimit = Duration.seconds(60)
    /// How long a retired key still opens, for members that were away.
    package var keyGraceSeconds: UInt64
    package var clusterName: String
    /// Largest UDP payload of gossip, sealed, in bytes: 512 to 8,900.
    package var packetLimit: Int
    /// Steps that run at once; 0 for a node that only coordinates.
    package var slots: Int
    /// Steps more that small and urgent builds may run while others fill the slots; nil for half as many.
    package var spareSlots: Int?
    /// Limits of memory, processes and time for steps; their disk limit is in `disk`.
    package var stepLimits = StepLimits()
    /// Bytes of the cache-map digest; above it only the most valuable keys are published.
    package var mapBudget: Int
    /// Bytes a second of content that this node sends to peers at most; nil is no limit.
    package var transferRateMax: Int?
    /// Streams of content that it serves at once; nil is the default.
    package var servedTransfersMax: Int?
    /// How often peers are asked to keep what this node or its builds will come for; a lease lasts 30 s.
    package var leaseRenewalPeriod: Duration
    /// A build's record goes when it is older than this and not among the newest `historyEntries`.
    package var historyAge: Duration
    package var historyEntries: Int
    /// How much of the disk the node may have, and what goes first.
    package var disk: DiskLimits
    /// Who has found a result, or made one, shows within this time that somebody needs it: a collection waits so long.
    package var settlingTime: Duration
    /// Bytes per second that the background scrub reads at most; 0 turns it off.
    package var scrubRate: Int64 = 16_000_000
    /// Time after which the scrub verifies a layer or blob again.
    package var scrubInterval = Duration.seconds(24 * 3_600)
    package var labels: [String: String]
    package var platforms: [Platform]
    package var registries: [String: RegistryHostConfiguration]
    /// Timeouts and retries of requests to registries, remote caches and web servers.
    package var httpLimits = HTTPLimits()
    /// Changes to the `/etc/resolv.conf` of steps.
    package var dns = DNSSettings()
    /// Entitlements that steps may use on this node.
    package var entitlements: Set<String>
    /// The OCI runtime; nil looks for crun and runc.
    package var runtimePath: String?
    /// A directory with JSON files whose fields the provenance of every build gets.
    package var provenanceDirectory: String?
    /// The frontends that this node's clients may use.
    package var frontends = FrontendRestrictions()
    /// Checks the certificates of the client API, for `peerbuild doctor`.
    package var checkCertificates: @Sendable () -> [Finding] = { [] }
    /// Sends trees to clients of other home nodes; nil where there is no client API.
    package var treeSender: (any TreeSender)?
    /// Whether steps may not gain privileges by set-uid programs such as `sudo`.
    package var forbidsNewPrivileges: Bool
    /// Whether steps run in the node's PID namespace; only a rootless node follows this.
    package var sharesPIDNamespace = false
    /// Which network steps have, and where its addresses are; nil looks for a free range.
    package var networkMode: StepNetworkMode
    package var networkRange: IPv4Subnet?
    /// Which cache mounts belong to the cluster.
    var mounts = MountSettings()
    /// Devices that steps may ask for.
    package var devices: CDISettings
    /// Where clients are served over TCP: steps are kept from there.
    package var clientAddresses: [PeerAddress]
    /// Where the node serves its page and metrics, with the real port; nil if it does not.
    package var httpAddress: PeerAddress?
    /// Whether that port speaks TLS.
    package var httpHasTLS = false
    /// Takes the node's spans; nil without a collector.
    package var spans: SpanQueue?
    package var version: String
    /// Unix time in seconds at the start, and a seed for randomness: taken by the wiring, not here.
    package var startSeconds: UInt32
    /// The time since 1970, read again while the node runs: periods of gossip are numbered by it, and it may jump.
    package var wallClock: @Sendable () -> Duration
    package var seed: UInt64

    package static let keyGraceSecondsDefault: UInt64 = 86_400
    /// One slot for each CPU that this process may use.
    package static var defaultSlots: Int { CPULimit.count }
    /// One address a way: IPv6, IPv4, public.
    package static let advertiseMax = 3

    /// Whether only nodes with a key can join; without, any program on this machine can.
    package var hasClusterKey: Bool { keys.hasClusterKey }

    /// The capabilities that follow from the settings alone.
    var configuredCapabilities: NodeCapabilities {
        NodeCapabilities(entitlements: entitlements.map { Entitlement($0) }).union(networkMode == .none ? .noStepNetwork : [])
    }

    /// The capabilities of a node with these settings, including those that it detects.
    func capabilities(of id: PeerID, steps: ContainerExecutor) -> LocalCapabilities {
        var nativeFirst = platforms
        if let native = platforms.firstIndex(of: .host) { nativeFirst.swapAt(0, native) }
        var node = NodeInfo(peer: id, platforms: nativeFirst, slots: slots)
        (node.name, node.labels, node.capabilities) = (name, labels, configuredCapabilities)
        return LocalCapabilities(node, devices: CDIDeviceCache(devices), steps: steps)
    }

    /// Keeps cache mounts with these ids on this node; `*` at the end of one stands for any rest.
    package mutating func keepLocal(cacheMounts ids: [String]) { mounts.local = ids }

    package init(name: String, root: String, bind: PeerAddress, keys: ClusterKeyRing) {
        self.name = name
        self.root = root
        self.bind = bind
        self.keys = keys
        advertise = []
        join = []
        usesMulticastDNS = false
        keyGraceSeconds = Self.keyGraceSecondsDefault
        clusterName = "peerbuild"
        packetLimit = GossipConfiguration().packetLimit
        slots = 1
        mapBudget = 64_000
        leaseRenewalPeriod = LeaseRenewal.periodDefault
        historyAge = HistoryLimits.standard.age
        historyEntries = HistoryLimits.standard.count
        disk = DiskLimits()
        settlingTime = .milliseconds(500)
        labels = [:]
        platforms = [.host]
        registries = [:]
        entitlements = []
        forbidsNewPrivileges = false
        networkMode = .automatic
        devices = CDISettings()
        clientAddresses = []
        version = ""
        startSeconds = 0
        wallClock = { MembershipShell.systemWallClock }
        seed = 0
    }
}

/// Why a node cannot start or do what it was asked.
package enum NodeError: Error, CustomStringConvertible {
    case rootInUse(String)
    case root(String, String)
    case publicBind(PeerAddress)
    case nothingToAdvertise(PeerAddress)
    case unknownMember(String)

    package var description: String {
        switch self {
        case .rootInUse(let root):
            "another node\(RootHistory(root: root).lastName.map { ", \($0)," } ?? "") uses the root directory \(root); "
                + "stop it, or give this one its own --root"
        case .root(let root, let why): "the root directory \(root) cannot be used: \(why)"
        case .publicBind(let address):
            "without --cluster-key-file a node binds to loopback only, and \(address) is not; "
                + "make a key with `peerbuild keygen`, or bind to 127.0.0.1"
        case .nothingToAdvertise(let address):
            "\(address) stands for all addresses, and this machine has none that peers could reach; "
                + "give one with --advertise, or bind to one with --bind"
        case .unknownMember(let name): "no member is called \"\(name)\"; `peerbuild status` lists them"
        }
    }
}
