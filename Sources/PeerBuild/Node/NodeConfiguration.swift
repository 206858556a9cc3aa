internal import GarbageCollection
internal import HTTP
internal import OCI
internal import Interfaces
internal import Registry
internal import Rootless
internal import Worker

/// All that a node is told from outside, checked as a whole.
///
/// Each value comes from its flag, else its environment variable, else the configuration file, else the default here.
struct NodeConfiguration: Sendable, Hashable {
    static let defaultRoot = UserDirectories.current?.root ?? "/var/lib/peerbuild"
    static let defaultSocket = "unix://" + (UserDirectories.current?.socket ?? "/run/peerbuild/peerbuild.sock")
    /// 7946 is the port that users of Serf expect.
    static let defaultBind = "0.0.0.0:7946"
    /// Without a cluster key nothing beyond this machine is served.
    static let defaultBindWithoutKey = "127.0.0.1:7946"
    static let slotsRange = 0...4_096
    static let servingRange = 1...1_024
    /// One longest frame of a peer link a second.
    static let rateLimitMin: Int64 = 64_000

    /// Unique in the cluster.
    var name: String
    /// Where all state is kept; absolute.
    var root = NodeConfiguration.defaultRoot
    /// Client API listeners: `unix:///PATH` or `tcp://HOST:PORT`.
    var addresses: [ListenAddress] = []
    /// Owner and group of the Unix sockets among them; nil leaves those of the process.
    var socketUser: UInt32?
    var socketGroup: UInt32?
    /// Whether the file asks for a client address without client authentication, and the node has warned of it.
    var toleratesExposedClients = false
    /// The frontends that this node's clients may use.
    var frontends = FrontendRestrictions()
    /// The configuration files that were read.
    var files: [String] = []
    /// Where the page, metrics and probes are served.
    var http = HTTPSetting.usual
    /// The address of the live page in builds' links, without a slash at its end; nil for that of a node.
    var pageURL: String?
    /// HOST:PORT of gossip (UDP) and peer links (TCP).
    var bind = NodeConfiguration.defaultBindWithoutKey
    /// HOST:PORT that other nodes reach this one at, up to 3, the best first; none means what `bind` says.
    var advertise: [String] = []
    static let advertiseMax = 3
    /// Whether nodes on this link are found by multicast DNS.
    var usesMulticastDNS = false
    /// Whether another node gets a copy of the directories that this node's clients send, for the case that this one dies.
    var copiesContexts = true
    /// Seconds for which a retired cluster key still opens.
    var keyGraceSeconds: Int?
    /// Longest grace: a week.
    static let keyGraceSecondsMax = 7 * 86_400
    /// Seconds that a drain may take; nil is the default.
    var drainSeconds: Int?
    /// Longest drain, and longest run time that `--min-copies-cost` may name: a day.
    static let drainSecondsMax = 86_400
    static let copiesRange = 1...8
    /// HOST:PORT of nodes to join, or DNS names with SRV records.
    var join: [String] = []
    /// Seconds for which a node that has reached no seed is not ready; nil is the default.
    var seedSeconds: Int?
    /// Seconds for which a step waits for a node that can run it; nil is the default.
    var placementSeconds: Int?
    /// File with the base64 of 32 bytes; one key a line, the first one seals.
    var clusterKeyFile: String?
    /// Nodes of different cluster names ignore each other.
    var clusterName = "default"
    /// Largest UDP payload of gossip, sealed, in bytes; nil is the default, 1,200.
    var packetLimit: Int?
    /// What carries one member record with a probe; a jumbo frame without headers.
    static let packetLimitRange: ClosedRange<Int64> = 512...8_900
    /// Steps that run at the same time; nil means one for each CPU that the node may use.
    var slots: Int?
    var spareSlots: Int?
    /// Limits of memory, processes and time for steps; their disk limit is in `disk`.
    var stepLimits = StepLimits()
    /// Bytes a second of content to peers; nil is no limit.
    var rateLimit: Int?
    /// Streams of content that are served to peers at once; nil is the default.
    var servingMax: Int?
    /// Limits of the background scrub.
    var scrub = ScrubSettings()
    /// Seconds for which a build's record is kept at least; nil is the default.
    var historySeconds: Int?
    /// Longest age of records: ten years.
    static let historySecondsMax = 10 * 365 * 86_400
    /// The newest records are kept whatever their age; nil is the default number of them.
    var historyEntries: Int?
    static let historyEntriesRange = 0...4_000
    var labels: [String: String] = [:]
    /// Platforms that steps may be run for; empty means the machine's own and what binfmt_misc emulates.
    var platforms: [Platform] = []
    var logLevel = LogLevel.info
    var logFormat = LogFormat.text
    /// TLS of the client API on TCP; all three or none.
    var tls: TLSFiles?
    /// Whether TCP clients need a certificate.
    var authenticatesClients: Bool { tls?.authority != nil }
    /// Whether the client API may be served in plain text beyond loopback.
    var isInsecure = false
    /// Keyed by registry host.
    var registries: [String: RegistrySettings] = [:]
    /// Timeouts and retries of requests to registries, remote caches and web servers.
    var httpLimits = HTTPLimits()
    /// Changes to the `/etc/resolv.conf` of steps.
    var dns = DNSSettings()
    /// What steps may ask for by name.
    var devices = CDISettings()
    /// Such as `network.host`; what a build may be given if its client allows it too.
    var entitlements: Set<Entitlement> = []
    /// An OCI runtime to run steps with; nil looks for `crun` and `runc` in PATH.
    var runtime: String?
    /// A directory with JSON files whose fields every provenance gets.
    var provenanceDirectory: String?
    /// Whether set-uid programs in steps are kept from gaining privileges.
    var forbidsNewPrivileges = false
    var sharesPIDNamespace = false
    /// Ids of cache mounts that stay on this node; `*` at the end of one stands for any rest.
    var localCacheMounts: [String] = []
    /// Which network steps get that ask for none in particular.
    var networkMode = StepNetworkMode.automatic
    /// Where steps have their addresses; nil takes a range that the machine has no other use for.
    var networkRange: IPv4Subnet?
    /// How much of the disk the node may have, and what goes first.
    var disk = DiskLimits()

    /// Bytes of the digest that tells other nodes which results are here.
    var mapBudget = 64_000
    /// A page; and what a peer keeps of one node.
    static let mapBudgetRange: ClosedRange<Int64> = 1_000...4_000_000

    /// Warnings for the log, of what was asked for and has no effect.
    var remarks: [String] = []

    init(name: String) { self.name = name }
}

/// Where a client API listens.
enum ListenAddress: Sendable, Hashable, CustomStringConvertible {
    case unix(path: String)
    case tcp(host: String, port: Int)

    var description: String {
        switch self {
        case .unix(let path): "unix://\(path)"
        case .tcp(let host, let port): host.contains(":") ? "tcp://[\(host)]:\(port)" : "tcp://\(host):\(port)"
        }
    }
}

/// PEM files of a TLS listener.
struct TLSFiles: Sendable, Hashable {
    /// Nil if clients are not authenticated.
    var authority: String?
    var certificate: String
    var key: String
}

/// What is known about a registry beforehand, as in `buildkitd.toml`.
struct RegistrySettings: Sendable, Hashable {
    /// Plain HTTP is spoken; nil means only on loopback.
    var isHTTP: Bool?
    /// HTTPS without checking the certificate.
    var isInsecure = false
    /// Hosts that are asked first, in order; a path may follow the host.
    var mirrors: [String] = []
    /// PEM files of certificate authorities beside the system's.
    var authorities: [String] = []
    /// Client certificates.
    var keyPairs: [RegistryHostConfiguration.KeyPair] = []
    /// Directories with further authorities and client certificates.
    var tlsDirectories: [String] = []
}

/// More than a step gets by default.
enum Entitlement: String, Sendable, Hashable, CaseIterable {
    case networkHost = "network.host"
    case securityInsecure = "security.insecure"
    case device
}

enum LogLevel: String, Sendable, Hashable, CaseIterable {
    case trace, debug, info, warn, error
}

enum LogFormat: String, Sendable, Hashable, CaseIterable {
    case text, json
}
