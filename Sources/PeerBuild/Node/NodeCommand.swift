internal import ArgumentParser
internal import ControlAPI
internal import Foundation
internal import Glibc
internal import Daemon
internal import Interfaces
internal import Rootless

/// `peerbuild node`.
struct NodeCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "node", abstract: "Runs a node until it is interrupted.",
        discussion: """
            Every setting can also come from the environment (PEERBUILD_JOIN, PEERBUILD_SLOTS, ...; \
            PEERBUILD_NODE_NAME for the name) or from the configuration file. \
            Flags override the environment, which overrides the file.
            """)

    @Option(help: "Name in the cluster; the host's name by default.") var name: String?
    @Option(help: "Directory for all state (default \(NodeConfiguration.defaultRoot)).") var root: String?
    @Option(help: "Client API: unix:///PATH or tcp://HOST:PORT; may be repeated.") var addr: [String] = []
    @Option(help: "HOST:PORT of the page, metrics and probes, or off (default 127.0.0.1:7980).") var http: String?
    @Option(help: "URL that leads to the page of any node, for the links of builds.") var pageUrl: String?
    @Option(help: "HOST:PORT of gossip and peer links (default port 7946).") var bind: String?
    @Option(help: "HOST:PORT where other nodes reach this one; up to 3, the best first.") var advertise: [String] = []
    @Option(help: "HOST:PORT of a node of the cluster, or a DNS name with SRV records; may be repeated.")
    var join: [String] = []
    @Option(help: "Time for which a node that has reached no seed is not ready (default 30s).")
    var seedTimeout: String?
    @Option(help: "Time for which a step waits for a node that can run it (default 0s).")
    var placementTimeout: String?
    @Flag(help: "Finds nodes on this link by multicast DNS, and is found; all still need the cluster's key.")
    var mdns = false
    @Option(help: "Time for which a retired cluster key still works (default 24h).") var keyGrace: String?
    @Option(help: "Time that a stopping node has to finish its work and hand over its results (default 60s).")
    var drainTimeout: String?
    @Option(help: "Nodes that keep each result worth keeping, 1 to 8 (default 1).") var minCopies: String?
    @Option(help: "Run time from which a step's result is worth keeping (default 10s).") var minCopiesCost: String?
    @Option(help: "Bytes per second that the background scrub reads; 0 turns it off (default 16MB).")
    var scrubRate: String?
    @Option(help: "Time after which the scrub verifies stored data again (default 24h).") var scrubInterval: String?
    @Option(help: "File with the cluster's key, mode 0600; see keygen.") var clusterKeyFile: String?
    @Option(help: "Name of the cluster; nodes of other names are ignored (default: default).") var clusterName: String?
    @Option(help: "Largest packet of gossip in bytes, 512 to 8900 (default 1200).") var packetLimit: String?
    @Option(help: "Steps that run at the same time, or 0 to only coordinate; by default the CPUs that it may use.")
    var slots: String?
    @Option(help: "Steps more for small and urgent builds while others fill the slots; half as many by default.")
    var spareSlots: String?
    @Option(help: "Memory for all steps together, or 0 for no limit; by default what the node does not need.")
    var stepMemoryTotal: String?
    @Option(help: "What one step may write, such as 50GB or 40%, or 0 for no limit (default 30% of the usable space).")
    var stepDiskLimit: String?
    @Option(help: "Processes and threads of one step, or 0 for no limit (default 16384, less on a small system).")
    var stepPidsLimit: String?
    @Option(help: "Time after which a step is killed, or 0 for no limit (default 6h).") var stepTimeout: String?
    @Option(help: "KEY=VALUE that status shows; may be repeated.") var label: [String] = []
    @Option(help: "Platform to run steps for; may be repeated.") var platform: [String] = []
    @Option(help: "TOML file in the shape of buildkitd.toml (default \(ConfigurationFiles.system), if it exists).")
    var config: String?
    @Flag(help: "Validates the configuration, prints the effective settings and exits.") var checkConfig = false
    @Option(help: "trace, debug, info, warn or error.") var logLevel: String?
    @Option(help: "text or json.") var logFormat: String?
    @Option(name: .customLong("tlscacert"), help: "CA certificate to verify clients with.")
    var authority: String?
    @Option(name: .customLong("tlscert"), help: "Certificate of the client API.") var certificate: String?
    @Option(name: .customLong("tlskey"), help: "Key of the certificate.") var key: String?
    @Flag(help: "Allows a client API in plain text beyond loopback.") var insecure = false
    @Option(help: "network.host, security.insecure or device; may be repeated.")
    var allowInsecureEntitlement: [String] = []
    @Option(help: "OCI runtime; crun or runc in PATH by default.") var runtime: String?
    @Flag(help: "Keeps set-uid programs in steps, such as sudo, from gaining privileges.")
    var noNewPrivileges = false
    @Flag(help: "Runs steps in the PID namespace of a rootless node, for containers without privileges.")
    var noProcessSandbox = false
    @Option(help: "Id of a cache mount that stays on this node, or * for all; may be repeated.")
    var localCacheMount: [String] = []
    @Option(help: "Network of steps: auto, bridge, host or none.") var networkMode: String?
    @Option(help: "IPv4 range of steps, such as 10.112.0.0/20; a free one by default.") var networkRange: String?
    @Option(help: "Disk space for all that is kept, such as 20GB or 60%.") var cacheMax: String?
    @Option(help: "Disk space that collections leave to the cache, such as 5GB.") var cacheReserved: String?
    @Option(help: "Disk space that stays free, such as 10GB or 20%.") var cacheMinFree: String?

    func run() async throws { try await run(as: nil) }

    /// Runs the node; as `buildkitd` it has that program's flags and paths too.
    func run(as buildkitd: BuildkitdArguments?) async throws {
        let environment = ProcessInfo.processInfo.environment
        let defaultFiles = ConfigurationFiles.existing(environment: environment, asBuildkitd: buildkitd != nil)
        if checkConfig { return try printConfiguration(environment, defaultFiles, as: buildkitd) }
        try RootlessNamespace.enter()
        let inherited: InheritedSockets
        do { inherited = try InheritedSockets(environment: environment) } catch { throw NodeServiceError(error) }
        let configuration = try resolved(
            environment: environment, defaultFiles: defaultFiles, inherited: inherited.addresses.map(\.description),
            as: buildkitd)
        try await Self.serve(configuration, inherited: inherited)
    }

    private func printConfiguration(
        _ environment: [String: String], _ defaultFiles: [String], as buildkitd: BuildkitdArguments?
    ) throws {
        // Sockets of the service manager exist only when it starts the node.
        let settings = try settings(environment, defaultFiles, inherited: nil, as: buildkitd)
        let configuration = try settings.configuration(hostName: Self.hostName)
        for remark in configuration.remarks { Terminal.printError("peerbuild: warning: \(remark)") }
        let parameters = try configuration.parameters()
        let findings = parameters.checkCertificates()
        for finding in findings where finding.status == .warning {
            Terminal.printError("peerbuild: warning: \(finding.message)")
        }
        let problems = findings.filter { $0.status == .error }
        guard problems.isEmpty else { throw NodeConfigurationError(faults: problems.map(\.message)) }
        let files = paths(environment, defaultFiles)
        Terminal.printResult(EffectiveSettings.text(settings, configuration, slots: parameters.slots, files: files))
    }

    /// Flags over environment over file over defaults, checked as a whole.
    ///
    /// `defaultFiles` are read unless a flag or the environment names a file; later ones override earlier ones.
    func resolved(
        environment: [String: String], defaultFiles: [String] = [], inherited: [String]? = [],
        as buildkitd: BuildkitdArguments? = nil
    ) throws(NodeConfigurationError) -> NodeConfiguration {
        var configuration = try settings(environment, defaultFiles, inherited: inherited, as: buildkitd)
            .configuration(hostName: Self.hostName)
        configuration.files = paths(environment, defaultFiles)
        return configuration
    }

    private func paths(_ environment: [String: String], _ defaultFiles: [String]) -> [String] {
        (config ?? environment["PEERBUILD_CONFIG"]).map { $0.isEmpty ? [] : [$0] } ?? defaultFiles
    }

    /// `inherited` is nil if this process will not serve clients.
    private func settings(
        _ environment: [String: String], _ defaultFiles: [String], inherited: [String]?,
        as buildkitd: BuildkitdArguments?
    ) throws(NodeConfigurationError) -> NodeSettings {
        var file = NodeSettings()
        for path in paths(environment, defaultFiles) { file = try ConfigurationFiles.read(path).overriding(file) }
        var settings = flags.overriding(buildkitd?.settings ?? NodeSettings())
            .overriding(NodeSettings(environment: environment)).overriding(file)
        if let inherited {
            try settings.serve(inherited: inherited)
        } else {
            settings.values[.addr]?.texts.removeAll { $0 == "fd://" }
        }
        guard buildkitd != nil else { return settings }
        return settings.overriding(BuildkitdArguments.defaults(hasKey: settings.values[.clusterKeyFile] != nil))
    }

    private var flags: NodeSettings {
        var settings = NodeSettings()
        let single: [(NodeSettings.Key, String?)] = [
            (.name, name), (.root, root), (.bind, bind), (.keyGrace, keyGrace), (.clusterKeyFile, clusterKeyFile),
            (.http, http), (.pageURL, pageUrl),
            (.seedTimeout, seedTimeout), (.placementTimeout, placementTimeout),
            (.scrubRate, scrubRate), (.scrubInterval, scrubInterval),
            (.drainLimit, drainTimeout), (.copiesMin, minCopies), (.copiedCostMin, minCopiesCost),
            (.clusterName, clusterName), (.slots, slots), (.logLevel, logLevel), (.logFormat, logFormat),
            (.authority, authority), (.certificate, certificate), (.key, key), (.runtime, runtime),
            (.cacheMax, cacheMax), (.cacheReserved, cacheReserved), (.cacheFreeMin, cacheMinFree),
            (.stepMemory, stepMemoryTotal), (.stepDisk, stepDiskLimit), (.stepPids, stepPidsLimit),
            (.stepTimeout, stepTimeout),
            (.packetLimit, packetLimit), (.insecure, insecure ? "true" : nil),
            (.noNewPrivileges, noNewPrivileges ? "true" : nil), (.mdns, mdns ? "true" : nil),
            (.noProcessSandbox, noProcessSandbox ? "true" : nil),
            (.networkMode, networkMode), (.networkRange, networkRange), (.spareSlots, spareSlots),
        ]
        for (key, text) in single { settings.set(key, text.map { [$0] } ?? [], origin: "--\(key.rawValue)") }
        let lists: [(NodeSettings.Key, [String])] = [
            (.addr, addr), (.advertise, advertise), (.join, join), (.label, label), (.platform, platform),
            (.entitlement, allowInsecureEntitlement), (.localCacheMount, localCacheMount),
        ]
        for (key, texts) in lists { settings.set(key, texts, origin: "--\(key.rawValue)") }
        return settings
    }

    private static var hostName: String {
        var buffer = [CChar](repeating: 0, count: 256)
        guard gethostname(&buffer, buffer.count - 1) == 0 else { return "node" }
        return String(decoding: buffer.prefix { $0 != 0 }.map(UInt8.init(bitPattern:)), as: UTF8.self)
    }
}
