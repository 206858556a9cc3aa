internal import ControlAPI
internal import ClusterModel
internal import Foundation
internal import OCI
internal import Daemon
internal import Interfaces
internal import Registry
internal import Sodium
internal import Worker

extension NodeConfiguration {
    private static func keys(in file: String) throws -> ClusterKeyRing {
        do {
            return try ClusterKeyRing(file: file)
        } catch SodiumError.file(_, _, let code, let text) {
            let remedy =
                code == ENOENT
                ? "copy it from a node of the cluster, or make the first one with `(umask 077; peerbuild keygen > \(file))`"
                : "give the node's user a file with the key, of mode 600"
            throw NodeConfigurationError(faults: ["--cluster-key-file: \(file) cannot be read (\(text)); \(remedy)"])
        }
    }

    /// What the runtime is started with: files read, defaults of the machine filled in.
    func parameters() throws -> NodeParameters {
        let keys = try clusterKeyFile.map(Self.keys) ?? ClusterKeyRing.withoutKey()
        guard let bind = PeerAddress(bind) else {
            throw NodeConfigurationError(faults: ["--bind: \"\(bind)\" is not HOST:PORT"])
        }
        var parameters = NodeParameters(name: name, root: root, bind: bind, keys: keys)
        parameters.advertise = try advertise.map { text throws(NodeConfigurationError) in
            guard let address = PeerAddress(text) else {
                throw NodeConfigurationError(faults: ["--advertise: \"\(text)\" is not HOST:PORT"])
            }
            return address
        }
        if let keyGraceSeconds { parameters.keyGraceSeconds = UInt64(keyGraceSeconds) }
        if let drainSeconds { parameters.drainLimit = .seconds(drainSeconds) }
        parameters.join = join
        if let seedSeconds { parameters.seedTimeout = .seconds(seedSeconds) }
        if let placementSeconds { parameters.placementTimeout = .seconds(placementSeconds) }
        parameters.usesMulticastDNS = usesMulticastDNS
        parameters.copiesContexts = copiesContexts
        parameters.clusterName = clusterName
        if let packetLimit { parameters.packetLimit = packetLimit }
        parameters.transferRateMax = rateLimit
        parameters.servedTransfersMax = servingMax
        if let rate = scrub.rate { parameters.scrubRate = rate }
        if let interval = scrub.interval { parameters.scrubInterval = interval }
        if let historySeconds { parameters.historyAge = .seconds(historySeconds) }
        if let historyEntries { parameters.historyEntries = historyEntries }
        parameters.slots = slots ?? NodeParameters.defaultSlots
        parameters.spareSlots = spareSlots
        parameters.stepLimits = stepLimits
        parameters.mapBudget = mapBudget
        parameters.labels = labels
        parameters.platforms = platforms.isEmpty ? [.host] : platforms
        parameters.registries = registries.mapValues(\.host)
        parameters.httpLimits = httpLimits
        parameters.dns = dns
        parameters.entitlements = Set(entitlements.map(\.rawValue))
        parameters.frontends = frontends
        parameters.checkCertificates = { [tls = apiTLS, registries] in
            (tls?.diagnose() ?? []) + registries.sorted { $0.key < $1.key }.flatMap { $1.diagnose(host: $0) }
        }
        parameters.runtimePath = runtime
        parameters.provenanceDirectory = provenanceDirectory
        parameters.forbidsNewPrivileges = forbidsNewPrivileges
        parameters.keepLocal(cacheMounts: localCacheMounts)
        parameters.sharesPIDNamespace = sharesPIDNamespace
        // As in BuildKit: the containers that need this flag have no /dev/net/tun either.
        let usesHostNetwork = networkMode == .automatic && sharesPIDNamespace && ContainerExecutor.isRootless
        parameters.networkMode = usesHostNetwork ? .host : networkMode
        parameters.networkRange = networkRange
        parameters.devices = devices
        parameters.disk = disk
        for case .tcp(let host, let port) in addresses {
            parameters.clientAddresses.append(PeerAddress(host: host, port: UInt16(clamping: port)))
        }
        parameters.version = PeerBuildCommand.version
        parameters.startSeconds = UInt32(clamping: Int(Date().timeIntervalSince1970))
        parameters.seed = RandomBytes.seed()
        return parameters
    }

    var apiAddresses: [APIAddress] {
        addresses.map { address in
            switch address {
            case .unix(let path): .unix(path: path)
            case .tcp(let host, let port): .tcp(host: host, port: UInt16(clamping: port))
            }
        }
    }

    var apiTLS: APITLS? {
        tls.map { APITLS(authority: $0.authority, certificate: $0.certificate, key: $0.key) }
    }
}

extension RegistrySettings {
    /// Warns of certificate files that cannot be read; like buildkitd, a node starts without them.
    func diagnose(host: String) -> [Finding] {
        let paths = authorities + keyPairs.flatMap { [$0.certificate, $0.key] } + tlsDirectories
        return paths.filter { !FileManager.default.isReadableFile(atPath: $0) }.map {
            Finding(
                .warning, .certificates, "registry.\"\(host)\" names \($0), which cannot be read",
                remedy: "correct the path in the configuration file, or create the file")
        }
    }

    /// The same for the client of registries.
    var host: RegistryHostConfiguration {
        var host = RegistryHostConfiguration(
            http: isHTTP, insecure: isInsecure, mirrors: mirrors, ca: authorities, keyPairs: keyPairs)
        host.tlsDirectories = tlsDirectories
        return host
    }
}
