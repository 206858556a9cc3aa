internal import GoFormats
internal import IPAddresses
internal import LLB
internal import OCI

/// The validated frontend attributes of a build.
struct DockerfileOptions: Sendable {
    var attributes: [String: String]
    var platforms: [Platform]
    var isMultiPlatform: Bool
    var buildArguments: [String: String]
    var labels: [String: String]
    var extraHosts: [Pb_HostIP]
    /// The size of /dev/shm; 0 selects the runtime's default.
    var shmBytes: Int64
    var ulimits: [Pb_Ulimit]
    var resources: Pb_LinuxResources?
    var network: Pb_NetMode
    var resolveMode: String
    /// Whether Git sources log their commands.
    let logsGitCommands: Bool
    var release: FrontendRelease = .current

    var filename: String { attributes["filename"]?.nonEmpty ?? "Dockerfile" }
    var target: String { attributes["target"] ?? "" }
    /// The URL of the build context; empty for a local context.
    var contextAddress: String { attributes[attributes["contextkey"] ?? "context"] ?? "" }
    var dockerfileName: String { attributes["dockerfilekey"] ?? "dockerfile" }
    /// The stages that ignore the cache.
    ///
    /// Empty means all stages; nil means none.
    var noCacheStages: [String]? { attributes["no-cache"].map { Self.list($0) } }
    var cgroupParent: String { attributes["cgroup-parent"] ?? "" }
    var hostname: String { buildArguments["BUILDKIT_SANDBOX_HOSTNAME"]?.nonEmpty ?? attributes["hostname"] ?? "" }
    var cacheNamespace: String { buildArguments["BUILDKIT_CACHE_MOUNT_NS"] ?? "" }

    private static let knownCapabilities: Set<String> = [
        "moby.buildkit.frontend.inputs", "moby.buildkit.frontend.subrequests", "moby.buildkit.frontend.contexts",
        "moby.buildkit.frontend.gitquerystring", "moby.buildkit.frontend.contexts.zstd",
    ]

    init(_ attributes: [String: String]) throws(DockerfileError) {
        self.attributes = attributes
        try Self.checkCapabilities(attributes, includingForwarded: false)
        buildArguments = Self.entries(attributes, prefix: "build-arg:")
        labels = Self.entries(attributes, prefix: "label:")
        platforms = try Self.platforms(attributes["platform"] ?? "")
        let multi = attributes["multi-platform"] ?? buildArguments["BUILDKIT_MULTI_PLATFORM"] ?? ""
        guard let requestsMultiPlatform = multi.isEmpty ? false : GoBool.parse(multi) else {
            throw Self.failure("invalid boolean value for multi-platform: \(multi)")
        }
        guard requestsMultiPlatform || multi.isEmpty || platforms.count < 2 else {
            throw Self.failure("conflicting config: returning multiple target platforms is not allowed")
        }
        isMultiPlatform = requestsMultiPlatform || platforms.count > 1
        let debug: String = buildArguments["BUILDKIT_GIT_DEBUG_COMMANDS"]?.nonEmpty ?? "false"
        guard let logs = GoBool.parse(debug) else {
            throw Self.failure("invalid BUILDKIT_GIT_DEBUG_COMMANDS \(GoText.quoted(debug)): use true or false")
        }
        logsGitCommands = logs
        extraHosts = try Self.hosts(attributes["add-hosts"] ?? "")
        shmBytes = try Self.number(attributes, "shm-size") ?? 0
        ulimits = try Self.ulimits(attributes["ulimit"] ?? "")
        resources = try Self.resources(attributes)
        switch attributes["force-network-mode"] ?? "" {
        case "", "sandbox", "default": network = .unset
        case "host": network = .host
        case "none": network = .none
        case let other: throw Self.failure("invalid network mode \(other): use host, none or sandbox")
        }
        resolveMode = attributes["image-resolve-mode"]?.nonEmpty ?? "default"
        guard ["default", "pull", "local"].contains(resolveMode) else {
            throw Self.failure("invalid image-resolve-mode: \(resolveMode)")
        }
    }

    /// Returns whether the stage's steps must run even if they are cached.
    func ignoresCache(stage names: [String]) -> Bool {
        guard let noCacheStages else { return false }
        guard !noCacheStages.isEmpty else { return true }
        return noCacheStages.contains { wanted in names.contains { $0.lowercased() == wanted.lowercased() } }
    }

    /// Returns the named context that replaces a stage or image, if any.
    func context(named name: String, _ platform: Platform) -> String? {
        NamedContext.value(of: name, for: platform, in: attributes)
    }

    /// The proxy variables from the build arguments; nil if none is set.
    var proxy: Pb_ProxyEnv? {
        var proxy = Pb_ProxyEnv()
        for (key, value) in buildArguments.sorted(by: { $0.key < $1.key }) {
            switch key.lowercased() {
            case "http_proxy": proxy.httpProxy = value
            case "https_proxy": proxy.httpsProxy = value
            case "ftp_proxy": proxy.ftpProxy = value
            case "no_proxy": proxy.noProxy = value
            case "all_proxy": proxy.allProxy = value
            default: break
            }
        }
        return proxy == Pb_ProxyEnv() ? nil : proxy
    }

    /// Throws for unsupported capabilities.
    ///
    /// Those marked `+forward` may be left to the frontend that `# syntax=` names.
    static func checkCapabilities(_ attributes: [String: String], includingForwarded: Bool) throws(DockerfileError) {
        for var name in list(attributes["frontend.caps"] ?? "") where includingForwarded || !name.hasSuffix("+forward")
        {
            if name.hasSuffix("+forward") { name.removeLast("+forward".count) }
            guard knownCapabilities.contains(name) else {
                throw DockerfileError(.unsupportedCapability(name), "unsupported frontend capability \(name)")
            }
        }
    }

    private static func entries(_ attributes: [String: String], prefix: String) -> [String: String] {
        var result: [String: String] = [:]
        for (key, value) in attributes where key.hasPrefix(prefix) {
            result[String(key.dropFirst(prefix.count))] = value
        }
        return result
    }

    private static func platforms(_ text: String) throws(DockerfileError) -> [Platform] {
        var (result, seen) = ([Platform](), Set<Platform>())
        for name in list(text) {
            guard let platform = Platform(name) else {
                throw failure("failed to parse target platform \(name): expected os/architecture[/variant]")
            }
            if seen.insert(platform).inserted { result.append(platform) }
        }
        guard result.count <= DockerfileLimits.platformsMax else {
            throw failure("\(result.count) platforms requested, at most \(DockerfileLimits.platformsMax) are allowed")
        }
        return result
    }

    private static func hosts(_ text: String) throws(DockerfileError) -> [Pb_HostIP] {
        try list(text).map { (entry) throws(DockerfileError) in
            let parts = entry.split(separator: "=", maxSplits: 1).map(String.init)
            guard parts.count == 2 else {
                throw failure("invalid key-value pair \(entry): add-hosts expects host=address")
            }
            guard IPAddress(parts[1]) != nil else {
                throw failure("failed to parse additional hosts: failed to parse IP \(parts[1])")
            }
            var host = Pb_HostIP()
            host.host = parts[0].lowercased()
            host.ip = parts[1]
            return host
        }
    }

    /// The highest CPU or memory node number, as in BuildKit.
    private static let cpusetMemberMax = 8192

    private static let ulimitNames: Set<String> = [
        "core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio",
        "rttime", "sigpending", "stack",
    ]

    static func failure(_ message: String) -> DockerfileError { DockerfileError(.invalidAttribute, message) }

    static func list(_ text: String) -> [String] {
        text.split(separator: ",").map { String($0.trimmed) }.filter { !$0.isEmpty }
    }

    static func number(_ attributes: [String: String], _ key: String) throws(DockerfileError) -> Int64? {
        guard let text = attributes[key], !text.isEmpty else { return nil }
        guard let value = Int64(text) else { throw failure("invalid \(key) value: \(text): not an integer") }
        return value
    }

    /// Parses a list of `NAME=SOFT[:HARD]`; -1 means unlimited.
    static func ulimits(_ text: String) throws(DockerfileError) -> [Pb_Ulimit] {
        try list(text).map { (entry) throws(DockerfileError) in
            let parts = entry.split(separator: "=", maxSplits: 1).map(String.init)
            let values = parts.count == 2 ? parts[1].split(separator: ":").map { Int64($0) } : []
            guard (1...2).contains(values.count), let soft = values[0], let hard = values[values.count - 1] else {
                throw failure("invalid ulimit \(entry): expected name=soft[:hard]")
            }
            guard ulimitNames.contains(parts[0]) else {
                throw failure(
                    "invalid ulimit type: \(parts[0])" + GoText.hint(for: parts[0], among: ulimitNames.sorted()))
            }
            guard hard == -1 || (soft != -1 && soft <= hard) else {
                throw failure("invalid ulimit \(entry): the soft limit must be less than or equal to the hard limit")
            }
            var limit = Pb_Ulimit()
            limit.name = parts[0]
            limit.soft = soft
            limit.hard = hard
            return limit
        }
    }

    static func resources(_ attributes: [String: String]) throws(DockerfileError) -> Pb_LinuxResources? {
        var resources = Pb_LinuxResources()
        resources.memory = try positive(attributes, "memory")
        resources.memorySwap = try positive(attributes, "memswap", allowsUnlimited: true)
        resources.cpuShares = UInt64(try positive(attributes, "cpushares"))
        resources.cpuPeriod = UInt64(try positive(attributes, "cpuperiod"))
        resources.cpuQuota = try positive(attributes, "cpuquota")
        resources.cpusetCpus = try cpuset(attributes, "cpusetcpus")
        resources.cpusetMems = try cpuset(attributes, "cpusetmems")
        return resources == Pb_LinuxResources() ? nil : resources
    }

    /// Parses a limit that must be positive.
    ///
    /// Returns 0 if it is not set.
    private static func positive(
        _ attributes: [String: String], _ key: String, allowsUnlimited: Bool = false
    ) throws(DockerfileError) -> Int64 {
        guard let value = try number(attributes, key) else { return 0 }
        guard value > 0 || (allowsUnlimited && value == -1) else {
            throw failure("invalid \(key) value: \(value): must be \(allowsUnlimited ? "-1 (unlimited) or " : "")> 0")
        }
        return value
    }

    /// Validates a list of numbers and ranges, such as `0-3,5`.
    private static func cpuset(_ attributes: [String: String], _ key: String) throws(DockerfileError) -> String {
        let text = attributes[key] ?? ""
        for part in list(text) {
            let ends = part.split(separator: "-", omittingEmptySubsequences: false).map { Int(String($0.trimmed)) }
            guard (1...2).contains(ends.count), let low = ends[0], let high = ends[ends.count - 1], low >= 0,
                low <= high, high <= cpusetMemberMax
            else { throw failure("invalid \(key) value: \(text): invalid cpuset element \(GoText.quoted(part))") }
        }
        return text
    }
}
