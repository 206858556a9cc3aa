package import Authorization
package import Bucket
package import CacheMounts
internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Execution
package import GarbageCollection
internal import Gossip
package import HTTP
package import History
package import Interfaces
package import OCI
package import Registry
internal import Wire
package import Worker

/// The configuration of a node.
///
/// A setting is a property, whose initial value is the default, and an entry in the `settings` of its section, which
/// documents it. See docs/dev/extending/settings.md.
package struct NodeConfiguration: Sendable {
    package var name = "node"
    package var root = "/var/lib/peerbuild"
    package var revocationDirectory: String = "/var/lib/peerbuild-revocations"
    package var provenanceDirectory: String?
    package var log = Log()
    package var api = API()
    package var roles = RoleMapping()
    package var login = LoginSettings()
    package var http = Monitoring()
    package var cluster = Cluster()
    package var worker = Worker()
    package var stepLimits = StepLimits()
    package var disk = DiskLimits()
    package var mounts = MountSettings()
    package var scrub = Scrub()
    package var history = HistoryLimits.standard
    package var savedImages = SavedImageSettings()
    package var bucket = BucketSettings()
    package var frontends = FrontendRestrictions()
    package var httpLimits = HTTPLimits()
    package var dns = DNSSettings()
    package var devices = CDISettings()
    /// The `[registry."HOST"]` tables, by host.
    package var registries: [String: RegistryHostConfiguration] = [:]
    package var scopes = ScopePolicies()
    /// The maximum age of the cached results that builds use; zero for no limit.
    package var cacheTTL = Duration.zero
    package var process = ProcessValues()

    package init() {}

    /// All settings, in the order and under the headings of the reference page.
    package static let sections: [(title: String, settings: [NodeSetting])] = [
        ("General", generalSettings + Log.settings), ("Client API", API.settings), ("Roles", roleSettings),
        ("Login", loginSettings),
        ("Dashboard and metrics", Monitoring.settings), ("Cluster", Cluster.settings), ("Worker", Worker.settings),
        ("Step limits", stepLimitSettings), ("Garbage collection and replication", cacheSettings),
        ("Integrity", Scrub.settings), ("Build history", historySettings), ("Frontends", frontendSettings),
        ("Saved images", savedImageSettings), ("Cache bucket", bucketSettings),
        ("HTTP client", httpClientSettings), ("DNS and devices of steps", dnsAndDeviceSettings),
    ]
    package static let settings = sections.flatMap(\.settings)

    static let day = Duration.seconds(86_400)
    package static let drainTimeoutMax = day
    package static let slotsRange = 0...4_096
    package static let historyEntriesRange = 0...4_000
    package static let historyAgeMax = day * 3_650
    /// One address for each of IPv6, IPv4 and a public network.
    package static let advertiseMax = 3

    private static let generalSettings: [NodeSetting] = [
        Setting(
            \.name, .name, .flag("name", variable: "PEERBUILD_NODE_NAME"), key: "cluster.node-name",
            help: "Name of the node, unique in the cluster", default: "the hostname"),
        Setting(
            \.root, .string("path", "an absolute path") { $0.first == "/" }, .flag("root"), key: "root",
            help: "Root directory of the node's state",
            default: "/var/lib/peerbuild, or ~/.local/share/peerbuild for a rootless node"),
        Setting(
            \.revocationDirectory, .string("path", "an absolute path") { $0.first == "/" }, .flag("revocation-dir"),
            key: "revocation-dir", help: "Directory outside --root for a copy of the revocations, with --tlscacert",
            default: "/var/lib/peerbuild-revocations, or ~/.local/state/peerbuild-revocations for a rootless node"),
        Setting(
            \.provenanceDirectory, .optional(.path), .variable("PEERBUILD_PROVENANCE_ENV_DIR"),
            key: "provenanceEnvDir", help: "Directory of JSON files whose fields are added to every provenance"),
    ]

    package struct Log: Sendable {
        package enum Level: String, Sendable, CaseIterable { case trace, debug, info, warn, error }
        package enum Format: String, Sendable, CaseIterable { case text, json }

        package var level = Level.info
        package var format = Format.text

        fileprivate static let settings: [NodeSetting] = [
            Setting(
                \.log.level, .choice("level"), .flag("log-level"), key: "log.level",
                help: "Set the logging level: trace, debug, info, warn or error"),
            Setting(
                \.log.format, .choice("format"), .flag("log-format"), key: "log.format",
                help: "Set the logging format: text or json"),
        ]
    }

    /// The gRPC API for clients.
    package struct API: Sendable {
        package var addresses: [APIAddress] = []
        package var socketUID: UInt32?
        package var socketGID: UInt32?
        package var tlsCA: String?
        package var tlsCertificate: String?
        package var tlsKey: String?
        package var isInsecure = false

        /// Whether TCP clients need a certificate (mutual TLS).
        package var authenticatesClients: Bool { tlsCA != nil && tlsCertificate != nil && tlsKey != nil }

        package var tcpAddresses: [PeerAddress] {
            addresses.compactMap {
                if case .tcp(let host, let port) = $0 { PeerAddress(host: host, port: port) } else { nil }
            }
        }

        fileprivate static let settings: [NodeSetting] = [
            Setting(
                \.api.addresses, .list(.listenAddress), .flag("addr"), key: "grpc.address",
                help: "Listen for clients on unix:///PATH or tcp://HOST:PORT",
                default: "unix:///run/peerbuild/peerbuild.sock, or below $XDG_RUNTIME_DIR for a rootless node"),
            Setting(
                \.api.socketUID, .ownerID, .variable("PEERBUILD_SOCKET_UID"), key: "grpc.uid",
                help: "Owner of the Unix sockets", default: "the node's user"),
            Setting(
                \.api.socketGID, .ownerID, .variable("PEERBUILD_SOCKET_GID"), key: "grpc.gid",
                help: "Group of the Unix sockets", default: "the node's group"),
            Setting(
                \.api.tlsCA, .optional(.path), .flag("tlscacert"), key: "grpc.tls.ca",
                help: "Trust only client certificates signed by this CA"),
            Setting(
                \.api.tlsCertificate, .optional(.path), .flag("tlscert"), key: "grpc.tls.cert",
                help: "Path to the node's TLS certificate"),
            Setting(
                \.api.tlsKey, .optional(.path), .flag("tlskey"), key: "grpc.tls.key",
                help: "Path to the node's TLS key"),
            Setting(
                \.api.isInsecure, .boolean, .flag("insecure"), key: "grpc.insecure",
                help: "Allow anyone who reaches a TCP address without mutual TLS"),
        ]
    }

    /// The HTTP server for the dashboard, metrics and health probes.
    package struct Monitoring: Sendable {
        package var address = HTTPListenAddress.automatic
        package var dashboardURL: String?

        fileprivate static let settings: [NodeSetting] = [
            Setting(
                \.http.address, .httpAddress, .flag("http"), key: "http.address",
                help: "Serve the dashboard, metrics and health probes on this address, or \"off\"",
                default: "127.0.0.1:7980, or a free port if that is in use"),
            Setting(
                \.http.dashboardURL, .optional(.baseURL), .flag("page-url"), key: "http.pageURL",
                help: "Base URL of dashboard links, such as that of a load balancer", default: "a node's own address"),
        ]
    }

    package struct Cluster: Sendable {
        package var name = "default"
        package var keyFile: String?
        package var keyGracePeriod = day
        package var certificateTTL: Duration = day * 30
        /// Whether `peerbuild join` or `init --signer` has put keys and a certificate into the root directory.
        package var isEnrolled: Bool = false
        package var bind = PeerAddress(host: "127.0.0.1", port: 7946)
        package var advertise: [PeerAddress] = []
        package var join: [String] = []
        package var usesMulticastDNS = false
        package var seedTimeout = Duration.seconds(30)
        package var placementTimeout = Duration.zero
        package var drainTimeout = Duration.seconds(60)
        package var replicatesContexts = true
        package var packetLimit = GossipConfiguration().packetLimit
        package var mapBudget = 64_000
        package var transferRateLimit: Int?
        package var servedTransfersMax = WireLimits.servedBulkMax

        /// Whether the node has the key of a cluster, and not only that of its account.
        package var hasKey: Bool { keyFile != nil || isEnrolled }

        fileprivate static let settings: [NodeSetting] = [
            Setting(
                \.cluster.join, .list(.seed), .flag("join"), key: "cluster.join",
                help: "Join the cluster through this seed: HOST:PORT, or a DNS name with SRV records"),
            Setting(
                \.cluster.keyFile, .optional(.path), .flag("cluster-key-file"), key: "cluster.key-file",
                help: "Path to the cluster key from `peerbuild keygen` (mode 0600)"),
            Setting(
                \.cluster.bind, .hostPort(minPort: 0), .flag("bind"), key: "cluster.bind",
                help: "Listen for other nodes on this TCP and UDP address",
                default: "0.0.0.0:7946, or 127.0.0.1:7946 without a cluster key"),
            Setting(
                \.cluster.advertise, .list(.hostPort(minPort: 1)), .flag("advertise"), key: "cluster.advertise",
                help: "Advertise this address to other nodes; at most \(advertiseMax), the preferred one first",
                default: "derived from --bind"),
            Setting(
                \.cluster.name, .name, .flag("cluster-name"), key: "cluster.name",
                help: "Name of the cluster; nodes with another cluster name are ignored"),
            Setting(
                \.cluster.usesMulticastDNS, .boolean, .flag("mdns"), key: "cluster.mdns",
                help: "Discover nodes on the local network with multicast DNS; they still need the cluster key"),
            Setting(
                \.cluster.seedTimeout, .duration(max: day), .flag("seed-timeout"), key: "cluster.seed-timeout",
                help: "Maximum time that the node reports not ready while it has reached no seed"),
            Setting(
                \.cluster.placementTimeout, .duration(max: day), .flag("placement-timeout"),
                key: "cluster.placement-timeout", help: "Maximum time that a step waits for a node that can run it"),
            Setting(
                \.cluster.drainTimeout, .duration(max: drainTimeoutMax), .flag("drain-timeout"),
                key: "cluster.drain-timeout",
                help: "Maximum time to finish work and replicate the cache before the node stops; 0 stops at once"),
            Setting(
                \.cluster.keyGracePeriod, .duration(max: day * 7), .flag("key-grace"), key: "cluster.key-grace",
                help: "Time for which a retired cluster key still admits former members"),
            Setting(
                \.cluster.certificateTTL, .duration(min: .seconds(10), max: day * 365), .file,
                key: "cluster.certificate-ttl",
                help:
                    "Lifetime of the certificates of nodes that join with a token; they renew them after a third of it"),
            Setting(
                \.cluster.replicatesContexts, .boolean, .variable("PEERBUILD_CONTEXT_COPIES"),
                key: "cluster.context-copies",
                help: "Replicate the contexts and results of running builds to another node, for failover"),
            // From one member record with a probe to a jumbo frame without headers.
            Setting(
                \.cluster.packetLimit, .size(min: 512, max: 8_900), .flag("packet-limit"), key: "cluster.packet-limit",
                help: "Maximum UDP payload of a gossip packet"),
            // From one page to as much as a peer stores for one node.
            Setting(
                \.cluster.mapBudget, .size(min: 1_000, max: 4_000_000), .variable("PEERBUILD_MAP_BUDGET"),
                key: "cluster.map-budget",
                help:
                    "Maximum size of the Bloom filter that advertises the node's cache keys; if it is full, only the most "
                    + "valuable keys are advertised"),
            // At least one frame of a peer link per second.
            Setting(
                \.cluster.transferRateLimit, .optional(.size(min: 64_000)), .variable("PEERBUILD_TRANSFER_RATE_LIMIT"),
                key: "transfer.rate-limit", help: "Maximum bytes per second of layers and blobs sent to other nodes",
                default: "unlimited"),
            Setting(
                \.cluster.servedTransfersMax, .integer(1...1_024), .variable("PEERBUILD_TRANSFER_MAX_SERVING"),
                key: "transfer.max-serving",
                help: "Maximum number of concurrent transfers to other nodes; each uses up to 20 MB of memory"),
        ]
    }

    package struct Worker: Sendable {
        package var slots = 1
        /// Whether `slots` only stands for the CPUs, so that more steps run if they use little CPU time.
        package var lendsSlots = false
        package var spareSlots: Int?
        package var labels: [String: String] = [:]
        package var platforms = [Platform.host]
        package var defaultPlatform: Platform?
        package var entitlements: Set<Entitlement> = []
        package var runtimePath: String?
        package var forbidsNewPrivileges = false
        package var sharesPIDNamespace = false
        package var networkMode = StepNetworkMode.automatic
        package var networkRange: IPv4Subnet?
        package var allowsCloudMetadata = false
        package var requiresProxyNetwork = false
        package var disablesDevices = false

        fileprivate static let settings: [NodeSetting] = [
            Setting(
                \.worker.slots, .integer(slotsRange), .flag("slots"), key: "cluster.slots",
                aliases: ["worker.oci.max-parallelism"],
                help: "Number of steps to run concurrently; with 0 the node only coordinates builds",
                default: "the number of usable CPUs"),
            Setting(
                \.worker.spareSlots, .optional(.integer(slotsRange)), .flag("spare-slots"), key: "cluster.spare-slots",
                help: "Extra slots for small or high-priority builds",
                default: "half of --slots, or 0 with max-parallelism"),
            Setting(
                \.worker.labels, .labels, .flag("label"), key: "worker.oci.labels", aliases: ["cluster.labels"],
                help: "Set a label on the node, for placement constraints"),
            Setting(
                \.scopes.untrustedNodes, .optional(.label), .flag("untrusted-nodes"), key: "cluster.untrusted-nodes",
                help: "Run untrusted builds only on nodes with this label, and all other builds only on the rest"),
            Setting(
                \.worker.platforms, .list(.platform), .flag("platform"), key: "worker.oci.platforms",
                help: "Run steps for this platform, in addition to those of detected emulators",
                default: "the native platform"),
            Setting(
                \.worker.defaultPlatform, .optional(.platform), .flag("default-platform"),
                key: "cluster.default-platform", help: "Set the whole cluster's platform for builds that name none",
                default: "the first platform of the cluster's first node"),
            Setting(
                \.worker.entitlements, .set(.entitlement), .flag("allow-insecure-entitlement"),
                key: "insecure-entitlements",
                help: "Allow an insecure entitlement: network.host, security.insecure or device"),
            Setting(
                \.worker.runtimePath, .optional(.path), .flag("runtime"), key: "worker.oci.binary",
                help: "Path or name of the OCI runtime", default: "crun or runc in PATH"),
            Setting(
                \.worker.forbidsNewPrivileges, .boolean, .flag("no-new-privileges"),
                key: "worker.oci.no-new-privileges",
                help: "Prevent setuid programs in steps, such as sudo, from gaining privileges"),
            Setting(
                \.worker.sharesPIDNamespace, .boolean, .flag("no-process-sandbox"), key: "worker.oci.noProcessSandbox",
                help: "Run steps in the PID namespace of a rootless node, for unprivileged containers"),
            Setting(
                \.worker.networkMode, .choice("mode"), .flag("network-mode"), key: "worker.oci.networkMode",
                help: "Set the network of steps: auto, bridge, host or none"),
            Setting(
                \.worker.networkRange, .optional(.subnet), .flag("network-range"), key: "worker.oci.bridgeSubnet",
                help: "IPv4 subnet of steps", default: "a /20 in 10.112.0.0/12 or 248.112.0.0/12"),
            Setting(
                \.worker.allowsCloudMetadata, .boolean, .flag("allow-cloud-metadata"),
                key: "worker.oci.allow-cloud-metadata",
                help: "Allow steps and sources to reach cloud metadata addresses, such as 169.254.169.254"),
            Setting(
                \.worker.requiresProxyNetwork, .boolean, .flag("proxy-network"), key: "proxyNetwork",
                help: "Let steps reach the network only through the recording proxy"),
            Setting(
                \.mounts.local, .cacheMountIDs, .flag("local-cache-mount"), key: "cluster.local-cache-mounts",
                help: "Do not share this cache mount with other nodes; a trailing * is a wildcard"),
            Setting(
                \.mounts.singleBranch, .cacheMountIDs, .flag("single-branch-cache-mount"),
                key: "cluster.single-branch-cache-mounts",
                help: "Let one step at a time use this cache mount in the whole cluster; a trailing * is a wildcard"),
            Setting(
                \.mounts.downloadCaches, .cacheMountIDs, .flag("download-cache-mount"),
                key: "cluster.download-cache-mounts",
                help:
                    "Share this cache mount between any sources, as its tools ignore times; a trailing * is a wildcard"),
            Setting(
                \.mounts.sharesRootScope, .boolean, .flag("share-root-cache-mounts"),
                key: "cluster.share-root-cache-mounts",
                help: "Let every scope read the cache mounts of the clients without a scope"),
        ]
    }

    private static let stepLimitSettings: [NodeSetting] = [
        // A container does not start with less memory.
        Setting(
            \.stepLimits.totalMemoryBytes, .optional(.size(min: 16 << 20, orZero: true)), .flag("step-memory-total"),
            key: "steps.memory-total", help: "Memory limit of all steps together, or 0 for unlimited",
            default: "the node's memory minus a reserve"),
        Setting(
            \.stepLimits.untrustedMemoryBytes, .optional(.size(min: 16 << 20)), .flag("step-memory-untrusted"),
            key: "steps.memory-untrusted", help: "Memory limit of the steps of all untrusted scopes together",
            default: "half of --step-memory-total"),
        Setting(
            \.disk.step, .optional(.diskSpace), .flag("step-disk-limit"), key: "steps.disk-limit",
            help: "Maximum disk space that one step may write, such as 50GB or 40%, or 0 for unlimited",
            default: "what fits without eviction, and at least 30% of cache and free space"),
        // From what the OCI runtime itself needs to Linux's PID_MAX_LIMIT.
        Setting(
            \.stepLimits.pids, .optional(.integer(16...4_194_304, orZero: true)), .flag("step-pids-limit"),
            key: "steps.pids-limit", help: "Maximum number of processes and threads of one step, or 0 for unlimited",
            default: "16384, at most half of the system's limit"),
        Setting(
            \.stepLimits.timeout, .duration(), .flag("step-timeout"), key: "steps.timeout",
            help: "Kill a step after this time, or 0 for no timeout"),
    ]

    private static let frontendSettings: [NodeSetting] = [
        Setting(
            \.frontends.allowsDockerfile, .boolean, .variable("PEERBUILD_DOCKERFILE_FRONTEND"),
            key: #"frontend."dockerfile.v0".enabled"#, help: "Allow the built-in Dockerfile frontend"),
        Setting(
            \.frontends.allowsImages, .boolean, .variable("PEERBUILD_GATEWAY_FRONTEND"),
            key: #"frontend."gateway.v0".enabled"#, help: "Allow frontend images"),
        Setting(
            \.frontends.repositories, .set(.repository), .variable("PEERBUILD_ALLOWED_FRONTEND_REPOSITORY"),
            key: #"frontend."gateway.v0".allowedRepositories"#,
            help: "Allow frontend images only from these repositories", default: "all"),
    ]

    private static let httpClientSettings: [NodeSetting] = [
        Setting(
            \.httpLimits.connectTimeout, .duration(min: .milliseconds(1)), .file, key: "http-client.connect-timeout",
            help: "Timeout of the DNS lookup, TCP connection and TLS handshake"),
        Setting(
            \.httpLimits.responseTimeout, .duration(min: .milliseconds(1)), .file, key: "http-client.response-timeout",
            help: "Maximum time from a request to the first byte of the response"),
        Setting(
            \.httpLimits.idleTimeout, .duration(min: .milliseconds(1)), .file, key: "http-client.idle-timeout",
            help: "Maximum time without data while a body is sent or received"),
        Setting(
            \.httpLimits.blobTimeout, .duration(min: .milliseconds(1)), .file, key: "http-client.blob-timeout",
            help: "Replaces the response and idle timeouts of a blob transfer until the response body starts"),
        Setting(
            \.httpLimits.retryTimeout, .duration(), .file, key: "http-client.retry-timeout",
            help: "Maximum total backoff between the attempts of one request, or 0 to disable retries"),
    ]

    private static let dnsAndDeviceSettings: [NodeSetting] = [
        Setting(
            \.dns.nameServers, .list(.ipAddress), .file, key: "dns.nameservers", help: "DNS servers of steps",
            default: "from /etc/resolv.conf"),
        Setting(
            \.dns.searchDomains, .list(.string("string", "a domain") { !$0.contains(" ") }), .file,
            key: "dns.searchDomains",
            help: "DNS search domains of steps", default: "from /etc/resolv.conf"),
        Setting(
            \.dns.options, .list(.string()), .file, key: "dns.options",
            help: "Resolver options of steps, such as ndots:2", default: "from /etc/resolv.conf"),
        Setting(
            \.worker.disablesDevices, .boolean, .file, key: "cdi.disabled",
            help: "Disable Container Device Interface (CDI) devices"),
        Setting(
            \.devices.directories, .list(.path), .file, key: "cdi.specDirs",
            help: "Directories of CDI specifications; later ones take precedence"),
        Setting(
            \.devices.allowed, .set(.string()), .file, key: "cdi.autoAllowed",
            help: "Devices that builds may use without the device entitlement"),
    ]

    /// The keys of a `[registry."HOST"]` table, except for `keypair`.
    package static let registrySettings: [Setting<RegistryHostConfiguration>] = [
        Setting(
            \.mirrors,
            .list(
                .string("string", "one HOST[:PORT][/PATH]") {
                    guard let address = HTTPAddress($0, defaultScheme: "https") else { return false }
                    // A mistyped scheme would become the host.
                    return address.isHTTP && !["http", "https"].contains(address.host)
                        && !$0.contains { ",?#".contains($0) }
                }), .file,
            key: "mirrors",
            help: "Mirrors to pull from before the registry itself, as HOST[:PORT][/PATH]"),
        Setting(
            \.http, .optional(.boolean), .file, key: "http", help: "Use HTTP without TLS",
            default: "only for localhost"),
        Setting(\.insecure, .boolean, .file, key: "insecure", help: "Skip the verification of the TLS certificate"),
        Setting(\.ca, .list(.path), .file, key: "ca", help: "CA certificates to trust in addition to the system's"),
        Setting(
            \.authorityText, .optional(.certificates), .file, key: "ca-pem", help: "Like ca, but the certificates' text"
        ),
        Setting(
            \.tlsDirectories, .list(.path), .file, key: "tlsconfigdir",
            help: "Directories of CA and client certificates, in the layout of Docker's certs.d"),
    ]
}

/// A setting that is stored directly in the configuration of a node.
package typealias NodeSetting = Setting<NodeConfiguration>

/// The value of `--http`.
package enum HTTPListenAddress: Sendable, Hashable {
    /// The default port on loopback, or a free port if that is in use.
    case automatic
    case fixed(PeerAddress)
    case off

    /// The address to try first, or nil if the server is off.
    package var requested: PeerAddress? {
        switch self {
        case .automatic: PeerAddress(host: "127.0.0.1", port: 7980)
        case .fixed(let address): address
        case .off: nil
        }
    }
}

extension SettingType<[String]> {
    fileprivate static var cacheMountIDs: Self {
        .list(.string("id", "a cache mount ID, with * only at its end") { !$0.isEmpty && !$0.dropLast().contains("*") })
    }
}
