internal import Authorization
internal import ClusterModel
internal import ControlAPI
internal import Daemon
internal import Execution
internal import Files
internal import Foundation
internal import GRPCTransport
internal import GarbageCollection
internal import Interfaces
internal import Registry
internal import Rootless
internal import Sodium
internal import Worker

/// A node's parsed and validated configuration, with the sources of its values.
struct LoadedConfiguration {
    static let defaultRoot = UserDirectories.current?.root ?? NodeConfiguration().root
    static let defaultSocket = "unix://" + (UserDirectories.current?.socket ?? "/run/peerbuild/peerbuild.sock")

    private(set) var configuration = NodeConfiguration()
    private(set) var values: SettingValues
    /// The configuration files that were read.
    let files: [String]
    private var problems: [String] = []

    var warnings: [String] { values.warnings }

    mutating func replaceRoot(with root: String, warning: String) {
        configuration.root = root
        values.warnings.append(warning)
    }

    /// Parses the values, adds the defaults and checks the rules that involve several settings.
    ///
    /// - Throws: an error that lists all problems.
    init(_ given: SettingValues, files: [String] = [], hostName: String = Self.hostName) throws(ConfigurationError) {
        var defaults = SettingValues()
        defaults.set(\.name, [hostName], origin: nil)
        defaults.set(\.root, [Self.defaultRoot], origin: nil)
        defaults.set(\.revocationDirectory, [UserDirectories.revocations].compactMap(\.self), origin: nil)
        defaults.set(\.api.addresses, [Self.defaultSocket], origin: nil)
        defaults.set(\.worker.slots, ["\(min(CPULimit.count, NodeConfiguration.slotsRange.upperBound))"], origin: nil)
        if given[\.cluster.keyFile] != nil || given.isEnrolled {
            defaults.set(\.cluster.bind, ["0.0.0.0:\(configuration.cluster.bind.port)"], origin: nil)
        }
        values = given.overriding(defaults)
        self.files = files

        problems = values.apply(to: &configuration)
        configuration.worker.lendsSlots = given[\.worker.slots] == nil
        applyBuildkitdRules()
        checkCluster()
        checkCacheLimits()
        checkClientAccess()
        problems += configuration.restrictionProblems
        guard problems.isEmpty else { throw ConfigurationError(problems: problems, isUsage: true) }
    }

    private static var hostName: String {
        var buffer = [CChar](repeating: 0, count: 256)
        guard gethostname(&buffer, buffer.count - 1) == 0 else { return "node" }
        return String(nulTerminated: buffer)
    }

    // MARK: Rules that involve several settings

    private mutating func applyBuildkitdRules() {
        // max-parallelism is a hard limit.
        if let origin = values[\.worker.slots]?.origin, origin.hasSuffix(".max-parallelism"),
            values[\.worker.spareSlots] == nil
        {
            configuration.worker.spareSlots = 0
            values.set(\.worker.spareSlots, ["0"], origin: origin)
        }
        if configuration.worker.disablesDevices { configuration.devices.directories = [] }
    }

    private mutating func checkCluster() {
        let cluster = configuration.cluster
        if !cluster.hasKey, !cluster.bind.isLoopback {
            reject(\.cluster.bind, "needs --cluster-key-file; without a key, a node listens only on loopback")
        }
        if cluster.advertise.count > NodeConfiguration.advertiseMax {
            reject(\.cluster.advertise, "has more than \(NodeConfiguration.advertiseMax) addresses")
        }
    }

    private mutating func checkCacheLimits() {
        // Percentages can be compared only once the size of the disk is known.
        guard case .bytes(let reserved)? = configuration.disk.reserved,
            case .bytes(let maximum)? = configuration.disk.maximum,
            reserved > maximum, values[\.disk.reserved]?.isFromFile != true
        else { return }
        reject(\.disk.reserved, "is more than --cache-max")
    }

    private mutating func checkClientAccess() {
        let api = configuration.api
        // buildkitd.toml may omit the CA. With flags, that is more likely a mistake.
        let isComplete = api.tls != nil && (api.tlsCA != nil || values[\.api.tlsCertificate]?.isFromFile == true)
        if !isComplete, (api.tlsCA ?? api.tlsCertificate ?? api.tlsKey) != nil {
            problems.append("--tlscacert, --tlscert and --tlskey must be used together")
        }
        if configuration.login.authorityKey != nil, !api.authenticatesClients {
            reject(\.login.authorityKey, "needs --tlscacert, --tlscert and --tlskey")
        }
        if configuration.login.issuer != nil {
            // The rule may be in the cluster's settings, which the node checks when it has read them.
            if configuration.login.signInRules.isEmpty, Enrollment(root: configuration.root).storedSettings == nil {
                reject(\.login.issuer, "needs a [[login.rule]] with the provider oidc and exactly this issuer")
            }
            if configuration.http.dashboardURL?.hasPrefix("https://") != true {
                reject(\.login.issuer, "needs --page-url with https, to which the provider sends people back")
            }
        }
        guard !api.authenticatesClients, !api.isInsecure else { return }
        let exposed = "is reachable from other machines: set --tlscacert, --tlscert and --tlskey, or --insecure"
        let origin = values[\.api.addresses]?.origin ?? "--addr"
        for address in api.tcpAddresses where !address.isLoopback {
            problems.append("\(origin): \"tcp://\(address)\" \(exposed)")
        }
        if configuration.http.address.requested?.isLoopback == false { reject(\.http.address, exposed) }
    }

    private mutating func reject(_ property: SettingValues.Property, _ reason: String) {
        let value = values[property]
        problems.append("\(value?.origin ?? "default"): \"\(value?.texts.joined(separator: ",") ?? "")\" \(reason)")
    }
}

extension NodeConfiguration {
    /// Returns the configuration to start a node with: reads the cluster key and fills in `process`.
    func prepared() throws -> NodeConfiguration {
        var result = self
        result.process.keys = try cluster.keyFile.map(Self.readKeys)
        result.process.checkCertificates = { [tls = api.tls, registries] in
            (tls?.diagnose() ?? []) + registries.sorted { $0.key < $1.key }.flatMap { $1.diagnose(host: $0) }
        }
        if let key = login.authorityKey, let bundle = api.tlsCA {
            let files: AuthorityFiles = try AuthorityFiles(key: key, bundle: bundle)
            result.process.nodeIssuer = files
            result.process.signCertificate = { client, publicKey, seconds throws(LoginError) in
                try files.load().sign(client, publicKey: publicKey, seconds: seconds)
            }
        }
        result.process.certificateLifetimes = { CertificateAuthority.lifetimes(in: $0) }
        result.process.certifiedHosts = api.tlsCertificate.map { CertificateAuthority.names(in: $0).hosts } ?? []
        result.process.parseSettings = { text in
            do throws(ConfigurationError) { return (try SettingsDocument(parsing: text, name: "settings"), []) } catch {
                return (SettingsDocument(), error.problems)
            }
        }
        if let path = login.clientSecretFile, login.authorityKey != nil, access(path, R_OK) != 0 {
            throw ConfigurationError(problems: ["login.client-secret-file: \(path) cannot be read; check the path"])
        }
        result.process.trustsExternalCA = { [path = api.tlsCA] in path.map(CertificateAuthority.hasExternal) ?? false }
        if let problem = result.externalAuthorityProblem { throw ConfigurationError(problems: [problem]) }
        result.process.treeSender = FSUtilTreeSender()
        result.process.version = VersionCommand.versionWithCommit
        result.process.startSeconds = UInt32(clamping: Int(Date().timeIntervalSince1970))
        result.process.randomSeed = RandomBytes.seed()
        // As in BuildKit: containers that need --no-process-sandbox have no /dev/net/tun either.
        if worker.networkMode == .automatic, worker.sharesPIDNamespace, ContainerExecutor.isRootless {
            result.worker.networkMode = .host
        }
        return result
    }

    private static func readKeys(from file: String) throws -> ClusterKeyRing {
        do {
            return try ClusterKeyRing(file: file)
        } catch SodiumError.file(_, _, let code, let text) {
            let remedy =
                code == ENOENT
                ? "copy it from another node, or create the first key with `(umask 077; peerbuild keygen > \(file))`"
                : "make the node's user the owner of the file, with mode 600"
            throw ConfigurationError(problems: ["--cluster-key-file: \(file) cannot be read (\(text)); \(remedy)"])
        }
    }
}

extension NodeConfiguration.API {
    var tls: APITLS? {
        guard let tlsCertificate, let tlsKey else { return nil }
        return APITLS(authority: tlsCA, certificate: tlsCertificate, key: tlsKey)
    }
}

extension RegistryHostConfiguration {
    /// Warns about certificate files that cannot be read.
    ///
    /// Like buildkitd, a node starts without them.
    fileprivate func diagnose(host: String) -> [Finding] {
        let paths = ca + keyPairs.flatMap { [$0.certificate, $0.key] } + tlsDirectories
        return paths.filter { !FileManager.default.isReadableFile(atPath: $0) }.map {
            Finding(
                .warning, .certificates, "registry.\"\(host)\" refers to \($0), which cannot be read",
                remedy: "correct the path in the configuration file, or create the file")
        }
    }
}
