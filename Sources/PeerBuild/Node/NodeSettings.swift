internal import GarbageCollection
internal import HTTP
internal import Worker

/// Raw values from one origin, before they are checked.
struct NodeSettings: Sendable {
    /// What can be set; the raw value names the flag.
    enum Key: String, CaseIterable, Sendable {
        case name, root, addr, bind, advertise, join, slots, label, platform, insecure, runtime, mdns
        case http
        case socketUser = "socket-uid"
        case socketGroup = "socket-gid"
        case proxyNetwork = "proxy-network"
        case dockerfileFrontend = "dockerfile-frontend"
        case gatewayFrontend = "gateway-frontend"
        case frontendRepository = "allowed-frontend-repository"
        case pageURL = "page-url"
        case clusterKeyFile = "cluster-key-file"
        case clusterName = "cluster-name"
        case spareSlots = "spare-slots"
        case stepMemory = "step-memory-total"
        case stepDisk = "step-disk-limit"
        case stepPids = "step-pids-limit"
        case stepTimeout = "step-timeout"
        case logLevel = "log-level"
        case logFormat = "log-format"
        case authority = "tlscacert"
        case certificate = "tlscert"
        case key = "tlskey"
        case entitlement = "allow-insecure-entitlement"
        case collects = "gc"
        case cacheMax = "cache-max"
        case cacheReserved = "cache-reserved"
        case cacheFreeMin = "cache-min-free"
        case copiesMin = "min-copies"
        case copiedCostMin = "min-copies-cost"
        case drainLimit = "drain-timeout"
        case seedTimeout = "seed-timeout"
        case placementTimeout = "placement-timeout"
        case noNewPrivileges = "no-new-privileges"
        case noProcessSandbox = "no-process-sandbox"
        case localCacheMount = "local-cache-mount"
        case networkMode = "network-mode"
        case networkRange = "network-range"
        case mapBudget = "map-budget"
        case copiesContexts = "context-copies"
        case packetLimit = "packet-limit"
        case keyGrace = "key-grace"
        case rateLimit = "transfer-rate-limit"
        case servingMax = "transfer-max-serving"
        case scrubRate = "scrub-rate"
        case scrubInterval = "scrub-interval"
        case provenanceDirectory = "provenance-env-dir"
        case historyAge = "history-max-age"
        case historyEntries = "history-max-entries"

        /// The environment variable that sets it; lists are comma separated.
        var variable: String {
            switch self {
            case .name: "PEERBUILD_NODE_NAME"
            default: "PEERBUILD_" + rawValue.uppercased().replacing("-", with: "_")
            }
        }

        var isList: Bool {
            switch self {
            case .addr, .advertise, .join, .label, .platform, .entitlement, .localCacheMount, .frontendRepository: true
            default: false
            }
        }
    }

    /// One value with where it came from, such as `--slots` or `node.toml:12: cluster.slots`.
    struct Value: Sendable, Hashable {
        var texts: [String]
        var origin: String
        var isFromFile = false
    }

    var values: [Key: Value] = [:]
    var registries: [String: RegistrySettings] = [:]
    /// Nil without an `[http-client]` table.
    var httpLimits: HTTPLimits?
    /// Nil without a `[dns]` table.
    var dns: DNSSettings?
    /// Nil when nobody says anything about devices.
    var devices: CDISettings?
    /// Policies of collections; nil when nobody gives any.
    var policies: [DiskLimits.Policy]?
    /// Warnings for the log, of what was asked for and has no effect.
    var remarks: [String] = []

    /// What the environment says.
    init(environment: [String: String]) {
        for key in Key.allCases {
            guard let text = environment[key.variable], !text.isEmpty else { continue }
            let texts = key.isList ? text.split(separator: ",").map(String.init) : [text]
            values[key] = Value(texts: texts, origin: key.variable)
        }
    }

    init() {}

    mutating func set(_ key: Key, _ texts: [String], origin: String, isFromFile: Bool = false) {
        guard !texts.isEmpty else { return }
        values[key] = Value(texts: texts, origin: origin, isFromFile: isFromFile)
    }

    /// These settings where they say something, else those of `other`.
    func overriding(_ other: NodeSettings) -> NodeSettings {
        var merged = other
        merged.values.merge(values) { $1 }
        merged.registries.merge(registries) { $1 }
        merged.httpLimits = httpLimits ?? merged.httpLimits
        merged.dns = dns ?? merged.dns
        merged.devices = devices ?? merged.devices
        merged.policies = policies ?? merged.policies
        merged.remarks += remarks
        return merged
    }
}
