internal import Authorization
internal import Cluster
internal import ClusterModel
internal import Files
internal import GarbageCollection
internal import HTTP
internal import Interfaces
internal import Logging
internal import OCI
internal import Registry
internal import Scheduler
internal import Wire
internal import Worker

/// The settings of a node's components, as far as they are derived from several of its own.
extension NodeConfiguration {
    /// Steps, sources, exporters and remote caches all take their limits from the registry client.
    func registryConfiguration(boundPort: UInt16, memberPorts: MemberPorts, live: LiveSettings) -> RegistryConfiguration
    {
        var limits = httpLimits
        limits.egress = EgressPolicy(
            allowsMetadata: worker.allowsCloudMetadata, ownPorts: PortBlocker.ownPorts(self, boundPort: boundPort))
        var configuration = RegistryConfiguration(hosts: registries, limits: limits)
        configuration.rules = { scope, id in
            let effective: NodeConfiguration = (live.snapshot(id) ?? live.current).configuration
            return RegistryConfiguration.Rules(
                hosts: effective.registries, allowsNodeCredentials: effective.scopes.allowsNodeCredentials(in: scope),
                egress: effective.scopes.egressRules(of: scope))
        }
        configuration.memberPorts = memberPorts
        return configuration
    }

    func stepConfiguration(
        registry: RegistryClient, scopes: LiveSetting<ScopePolicies>, logger: Logger
    ) -> ContainerExecutorConfiguration {
        var configuration = ContainerExecutorConfiguration(root: root)
        configuration.runtimePath = worker.runtimePath
        configuration.forbidsNewPrivileges = worker.forbidsNewPrivileges
        configuration.devices = devices
        configuration.network.mode = worker.networkMode
        configuration.network.range = worker.networkRange
        if !worker.allowsCloudMetadata {
            configuration.network.blockedAddresses = EgressPolicy.metadataAddresses
        }
        configuration.network.notice = { logger.warning("\($0)") }
        configuration.network.dns = dns
        configuration.network.httpLimits = registry.limits(for:)
        configuration.network.requiresProxy = worker.requiresProxyNetwork
        configuration.network.makeProxyAuthority = process.makeProxyAuthority
        configuration.sharesPIDNamespace = worker.sharesPIDNamespace && ContainerExecutor.isRootless
        if worker.sharesPIDNamespace, !ContainerExecutor.isRootless {
            logger.warning("--no-process-sandbox has no effect on a node that runs as root")
        }
        configuration.limits = stepLimits
        configuration.account = { scopes.current.account(of: $0) }
        configuration.warn = { logger.warning("\($0)") }
        return configuration
    }

    /// Describes the node as a BuildKit worker (`buildctl debug workers`).
    func workerDescription(id: PeerID) -> WorkerDescription {
        let prefix = NodeInfo.workerPrefix
        var description = WorkerDescription(
            id: "\(id)",
            labels: worker.labels.merging(NodeInfo.workerLabels) { $1 }.merging([
                prefix + "hostname": name,
                prefix + "network": (worker.networkMode == .automatic ? .bridge : worker.networkMode)
                    .rawValue,
            ]) { $1 }, platforms: worker.platforms, version: process.version)
        if let space = FileSystem.space(at: root) {
            description.gcPolicies = disk.policies(on: space.total)
        }
        return description
    }

    /// Returns the URL of the HTTP port, such as `http://127.0.0.1:7980`, or nil if it is off.
    ///
    /// For a wildcard address, the URL has the host that peers use.
    func httpURL(advertising peerAddress: PeerAddress) -> String? {
        httpAddress(advertising: peerAddress).map { "\(process.httpHasTLS ? "https" : "http")://\($0)" }
    }

    private func httpAddress(advertising peerAddress: PeerAddress) -> PeerAddress? {
        guard var address = process.httpAddress else { return nil }
        if address.host == "0.0.0.0" || address.host == "::" { address.host = peerAddress.host }
        return address
    }

    /// Returns the `HOST[:PORT]` names from which clients pull saved images.
    func registryHosts(advertising peerAddress: PeerAddress) -> [String] {
        guard savedImages.registryNames.isEmpty else { return savedImages.registryNames }
        return httpAddress(advertising: peerAddress).map { ["\($0)"] } ?? []
    }

    /// Returns the URL in the dashboard links of builds, and whether it leads to other nodes too.
    ///
    /// With TLS, its host is one that the node's certificate has. Nil if the node knows no URL that a browser can open.
    func dashboardLink(advertising peerAddress: PeerAddress) -> (address: String, isShared: Bool)? {
        if let shared = http.dashboardURL { return (shared, true) }
        guard var address = httpAddress(advertising: peerAddress) else { return nil }
        guard process.httpHasTLS else { return process.isInContainer ? nil : ("http://\(address)", false) }
        if !process.certifiedHosts.contains(address.host) {
            guard let certified = certifiedName else { return nil }
            address.host = certified
        }
        return ("https://\(address)", false)
    }

    /// The DNS name in the node's certificate that starts with the node's name.
    private var certifiedName: String? {
        let label = String(name.prefix { $0 != "." })
        let names = process.certifiedHosts.map { $0.hasPrefix("*.") ? label + String($0.dropFirst()) : $0 }
        return names.first { $0.prefix { $0 != "." } == label }
    }

    /// Returns the addresses under which other machines reach a port of this node, and no other node's.
    private func ownAddresses(of port: PeerAddress, advertising peerAddress: PeerAddress) -> [PeerAddress] {
        guard !port.isLoopback || peerAddress.isLoopback else { return [] }
        let isWildcard: Bool = port.host == "0.0.0.0" || port.host == "::"
        var hosts: [String] = [isWildcard ? peerAddress.host : port.host]
        if api.tlsCertificate != nil {
            // Other certificates than those of a signer may be shared, and have the names of all nodes.
            let names: [String] =
                cluster.isEnrolled
                ? process.certifiedHosts.filter { !$0.hasPrefix("*") } : [certifiedName].compactMap(\.self)
            let leadHere: Bool = hosts == [peerAddress.host]
            hosts =
                (leadHere ? names : [])
                + hosts.filter { process.certifiedHosts.contains($0) && !(leadHere && names.contains($0)) }
        }
        return hosts.map { PeerAddress(host: $0, port: port.port) }
    }

    /// Returns the addresses of the client API for other machines, the preferred one first.
    func clientAddresses(listening: [APIAddress], advertising peerAddress: PeerAddress) -> [String] {
        listening.flatMap { address -> [String] in
            guard case .tcp(let host, let port) = address else { return [] }
            return ownAddresses(of: PeerAddress(host: host, port: port), advertising: peerAddress).map { "tcp://\($0)" }
        }
    }

    /// Returns the URLs at which machines redeem join tokens; none without the CA's key or without TLS.
    func joinURLs(advertising peerAddress: PeerAddress) -> [String] {
        guard login.authorityKey != nil, process.httpHasTLS, let port = process.httpAddress else { return [] }
        return ownAddresses(of: port, advertising: peerAddress).map { "https://\($0)" }
    }

    /// The address that a node with this configuration has for its peers; nil if the machine has none.
    package var ownHost: String? {
        (cluster.advertise + PeerAddress.reachable(at: cluster.bind, seeds: [])).first?.host
    }
}
