internal import GarbageCollection
internal import Foundation
internal import Worker

/// The keys of `buildkitd.toml` and how buildkitd reads their values (BuildKit v0.32, `cmd/buildkitd/config`).
enum BuildkitdKeys {
    /// The tables that buildkitd has too; it ignores keys in them that it does not know.
    static let tables: Set<String> = [
        "log", "grpc", "otel", "cdi", "worker", "registry", "dns", "history", "frontend", "system", "cache",
    ]

    /// Keys and tables for parts that a node does not have.
    static let unsupported: Set<String> = [
        "otel", "system", "cache", "ghacache", "debugAddress", "securityDescriptor", "snapshotter", "rootless",
        "cniConfigPath", "cniBinaryPath", "cniPoolSize", "bridgeName", "proxySnapshotterPath",
        "defaultCgroupParent", "stargzSnapshotter", "address", "namespace", "runtime", "apparmor-profile", "selinux",
        "userRemapUnsupported",
    ]

    /// Unsupported keys that protect something, by their path; `worker` is the name of the worker table in use.
    static func protections(worker: String) -> [(place: [String], feature: String)] {
        [
            (["worker", worker, "apparmor-profile"], "AppArmor profiles"),
            (["worker", worker, "selinux"], "SELinux labels"),
            (["worker", worker, "userRemapUnsupported"], "user remapping (see docs/how-to/rootless.md)"),
            (["cache", "gha", "verify", "required"], "signed caches"),
            // The name in BuildKit's documentation.
            (["ghacache", "verify", "required"], "signed caches"),
        ]
    }

    private static let supported = [
        "debug", "trace", "root", "insecure-entitlements", "proxyNetwork", "provenanceEnvDir", "level", "format", "uid",
        "gid", "tls", "cert", "key", "ca", "disabled", "specDirs", "autoAllowed", "oci", "containerd", "enabled",
        "labels", "platforms", "gc", "gckeepstorage", "reservedSpace", "maxUsedSpace", "minFreeSpace", "gcpolicy",
        "all", "filters", "keepDuration", "keepBytes", "networkMode", "bridgeSubnet", "binary", "max-parallelism",
        "mirrors", "http", "insecure", "nameservers", "options", "searchDomains", "maxAge", "maxEntries",
        "dockerfile.v0", "gateway.v0", "allowedRepositories", "gha", "verify", "required", "noProcessSandbox",
        "tlsconfigdir", "keypair",
    ]
    private static let spellings = Dictionary(
        tables.union(unsupported).union(supported).map { ($0.lowercased(), $0) }, uniquingKeysWith: { $1 })

    /// The documented spelling of a key; buildkitd ignores case.
    static func spelling(of key: String) -> String { spellings[key.lowercased()] ?? key }

    /// Translates the values of one of buildkitd's keys to those of the node's setting.
    ///
    /// No values means the default. A value that buildkitd refuses stays as it is, for the node to report.
    static func translate(_ texts: [String], of key: NodeSettings.Key) -> (texts: [String], warning: String?) {
        guard let text = texts.last, texts != [""] else { return ([], nil) }
        switch key {
        case .root: return ([text.hasPrefix("/") ? text : URL(fileURLWithPath: text).path], nil)
        case .addr: return (texts.map(address), nil)
        case .logLevel:
            let level = text.lowercased()
            return ([["warning": "warn", "fatal": "error", "panic": "error"][level] ?? level], nil)
        case .entitlement:
            let unknown = texts.filter { Entitlement(rawValue: $0) == nil }
            return (texts.filter { !unknown.contains($0) }, unknown.first.map { "\"\($0)\" is no entitlement" })
        case .slots:
            guard let count = Int(text), count <= 0 else { return limit(text, to: NodeConfiguration.slotsRange) }
            return ([], nil)
        case .historyEntries: return limit(text, to: NodeConfiguration.historyEntriesRange)
        case .historyAge:
            let seconds = nanoseconds(text).map { "\($0 / 1_000_000_000)" }
            return limit(seconds ?? text, to: 0...NodeConfiguration.historySecondsMax)
        case .cacheMax, .cacheReserved, .cacheFreeMin:
            switch diskSpace(text) {
            case .bytes(0)?, .percent(0)?: return ([], nil)
            case .bytes(let bytes)?: return (["\(bytes)"], nil)
            case .percent(let share)?: return (["\(share)%"], nil)
            case nil: return (texts, nil)
            }
        case .networkMode where text == "cni":
            return (["bridge"], "CNI is not supported; steps get the node's own isolated network")
        case .networkRange:
            let lengths = 8...StepNetworkSettings.rangePrefixLengthMax
            if let range = IPv4Subnet(text), lengths.contains(range.prefixLength) { return ([text], nil) }
            return ([], "\"\(text)\" is no IPv4 range from /8 to /\(lengths.upperBound); the node chooses a free one")
        default: return (texts, nil)
        }
    }

    /// A size, in which every unit is a power of 1024, or a percentage of the disk.
    static func diskSpace(_ text: String) -> DiskSpace? {
        guard !text.isEmpty else { return .bytes(0) }
        if text.hasSuffix("%") { return Int64(text.dropLast()).map { .percent(min(100, max(0, $0))) } }
        return DockerSize(argument: text).map { .bytes($0.bytes) }
    }

    /// A duration as Go writes it, or a number of seconds; a negative one counts as 0.
    static func nanoseconds(_ text: String) -> Int64? {
        let unsigned = String(text.dropFirst(text.hasPrefix("-") || text.hasPrefix("+") ? 1 : 0))
        let duration = DurationArgument(argument: unsigned.allSatisfy(\.isNumber) ? "0\(unsigned)s" : unsigned)
        return duration.map { text.hasPrefix("-") ? 0 : $0.nanoseconds }
    }

    private static func limit(_ text: String, to range: ClosedRange<Int>) -> (texts: [String], warning: String?) {
        guard let number = Int(text), !range.contains(number) else { return ([text], nil) }
        let nearest = min(range.upperBound, max(range.lowerBound, number))
        return (["\(nearest)"], "\(number) is out of range; the node uses \(nearest)")
    }

    private static func address(_ text: String) -> String {
        if text.hasPrefix("tcp://:") { return "tcp://0.0.0.0" + text.dropFirst("tcp://".count) }
        // A node serves all sockets that it inherits.
        if text.hasPrefix("fd://") { return "fd://" }
        guard text.hasPrefix("unix://"), !text.hasPrefix("unix:///") else { return text }
        return "unix://" + URL(fileURLWithPath: String(text.dropFirst("unix://".count))).path
    }
}
