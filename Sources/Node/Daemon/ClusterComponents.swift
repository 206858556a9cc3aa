internal import CacheMap
internal import CacheRecords
internal import Cluster
internal import ClusterCache
internal import ClusterKeys
internal import ClusterModel
internal import Execution
internal import Gossip
internal import Logging
internal import OCI
internal import Sodium
internal import Wire
internal import Worker

/// The parts of a node that know the other nodes: links, membership, keys, and who holds which result.
struct ClusterComponents: Sendable {
    let links: PeerLinks
    let cluster: ClusterShell
    let digests: CacheMapShell
    let keys: KeyShell
    let stalls: StallMonitor
    let seeds: SeedResolver
    let discovery: MDNSDiscovery?
    /// The members of the last run, and where those of this run are written down.
    let snapshotFile: MemberSnapshotFile
    /// The address that peers use.
    let address: PeerAddress
    /// Where the node listens for peers.
    let boundPort: UInt16
    /// Addresses of this machine that the others are told of.
    let announcedAddresses: [String]
    /// Protocol period of the membership: what is collected is announced this long before.
    let gossipPeriod: Duration
    /// Fires when the load record has to change.
    let loadSignal = LoadSignal()

    /// Binds the peer port; the cluster hears nothing before `ClusterShell.run`.
    ///
    /// - Throws: `NodeError.nothingToAdvertise` when peers could not reach the bound address.
    init(_ settings: NodeConfiguration, root: NodeRoot, jobs: TaskRegistry, logger: Logger) async throws {
        links = try PeerLinks(configuration: Self.linkConfiguration(settings, root), logger: logger)
        let bound = try await links.start()
        let advertised = Self.advertised(settings, bound)
        guard let address = advertised.first else {
            await links.stop()
            throw NodeError.nothingToAdvertise(bound)
        }
        (self.address, boundPort) = (address, bound.port)
        let origin = ContinuousClock.now
        snapshotFile = MemberSnapshotFile(path: root.path + "/members.json", logger: logger)
        seeds = SeedResolver(seeds: settings.cluster.join, links: links, logger: logger)
        announcedAddresses = HostNetwork.routableAddresses()
        var gossip = GossipConfiguration()
        gossip.packetLimit = settings.cluster.packetLimit
        if !settings.cluster.join.isEmpty { gossip.seedTimeout = settings.cluster.seedTimeout }
        gossipPeriod = gossip.period
        var metadata = Self.metadata(settings, advertised)
        Node.warn(
            omittedAddresses: Node.listenerLabel(
                settings, boundPort: boundPort, advertised: advertised, addresses: announcedAddresses
            ).write(to: &metadata), logger)
        let membership = try Membership(
            configuration: gossip, id: root.selfID, bootID: root.bootID, metadata: metadata,
            remembered: snapshotFile.load(), random: SplitMix64(seed: settings.process.randomSeed), now: .zero)
        let shell = MembershipShell(
            membership: membership, links: links,
            dependencies: Self.dependencies(settings, root.path, origin, seeds, jobs), logger: logger)
        cluster = ClusterShell(selfID: root.selfID, own: membership.own, shell: shell, links: links, logger: logger)
        stalls = StallMonitor(cluster: cluster, links: links, jobs: jobs, logger: logger)

        let loadChanged = { @Sendable [loadSignal] in await loadSignal.fire() }
        let makeExchange = Self.exchangeMaker(settings, root, membership, period: gossip.period)
        let savedMap = root.path + "/cache-map"
        digests = CacheMapShell(
            exchange: try makeExchange(
                root.ring.mapKey, max(1, settings.process.startSeconds), 1, CacheMapShell.saved(savedMap)),
            makeExchange: makeExchange,
            queries: KeyQueryBatcher(
                first: UInt32(truncatingIfNeeded: settings.process.randomSeed), datagramBytesMax: membership.directBytesMax),
            cluster: cluster, jobs: jobs, savePath: savedMap, origin: origin, logger: logger, loadChanged: loadChanged)
        keys = KeyShell(
            ring: root.ring, links: links, cluster: cluster, path: root.path + "/keyring",
            graceSeconds: UInt64(settings.cluster.keyGracePeriod.components.seconds), logger: logger, loadChanged: loadChanged,
            mapKeyChanged: { [digests] in await digests.rekey($0) })
        discovery =
            settings.cluster.usesMulticastDNS
            ? MDNSDiscovery(
                beacon: MDNSResponder(
                    id: root.selfID, addresses: advertised, random: SplitMix64(seed: settings.process.randomSeed ^ root.identity.id)),
                links: links, logger: logger) : nil
    }

    private static func linkConfiguration(_ settings: NodeConfiguration, _ root: NodeRoot) -> PeerLinkConfiguration {
        var configuration = PeerLinkConfiguration(
            bind: settings.cluster.bind, identity: root.identity, bootID: root.bootID, keys: root.ring,
            clusterName: settings.cluster.name)
        configuration.bulkRateMax = settings.cluster.transferRateLimit
        configuration.packetLimit = settings.cluster.packetLimit
        configuration.servedBulkMax = settings.cluster.servedTransfersMax
        return configuration
    }

    /// What peers are told of where this node is, the best address first; nothing when none can be found.
    private static func advertised(_ settings: NodeConfiguration, _ bound: PeerAddress) -> [PeerAddress] {
        let given = settings.cluster.advertise.prefix(NodeConfiguration.advertiseMax).map {
            PeerAddress(host: $0.host, port: $0.port == 0 ? bound.port : $0.port)
        }
        guard given.isEmpty else { return given }
        return PeerAddress.reachable(at: bound, seeds: settings.cluster.join.compactMap { PeerAddress($0) })
    }

    private static func metadata(_ settings: NodeConfiguration, _ advertised: [PeerAddress]) -> MemberMetadata {
        var metadata = MemberMetadata(
            name: settings.name, address: advertised[0], alternatives: Array(advertised.dropFirst()),
            platforms: settings.worker.platforms.map(\.description), labels: settings.worker.labels, version: settings.process.version,
            slots: UInt16(clamping: settings.worker.slots))
        metadata.capabilities = settings.configuredCapabilities.union(
            LocalCapabilities.detect(CDIDeviceCache(settings.devices)))
        return metadata
    }

    private static func dependencies(
        _ settings: NodeConfiguration, _ root: String, _ origin: ContinuousClock.Instant, _ seeds: SeedResolver, _ jobs: TaskRegistry
    ) -> MembershipShell.Dependencies {
        MembershipShell.Dependencies(
            origin: origin, wallClock: settings.process.wallClock,
            lookUpSeeds: { await seeds.lookUp() },
            advanceBootID: {
                try BootID.next(file: root + "/boot", unixSeconds: UInt32(clamping: PeerLinks.unixSeconds), above: $0)
            },
            start: { jobs.start(nil, $0) })
    }

    /// Makes the cache map's exchange from the records that are here, whenever the cluster's map key changes.
    private static func exchangeMaker(
        _ settings: NodeConfiguration, _ root: NodeRoot, _ membership: Membership, period: Duration
    ) -> CacheMapShell.ExchangeMaker {
        var map = CacheMapDigest.Settings()
        map.pageBytes = membership.publishBytesMax
        map.budget = settings.cluster.mapBudget
        var exchange = MapExchange.Settings()
        exchange.period = period
        exchange.datagramBytesMax = membership.directBytesMax
        let (selfID, records) = (root.selfID, root.stores.records)
        return { [map, exchange] mapKey, epoch, clusterSize, last in
            // Equal on all nodes of a cluster, secret from everybody else.
            guard let hashKey = MapHashKey(bytes: mapKey) else {
                throw NodeError.root("-", "the cluster key gives no hash key")
            }
            return MapExchange(
                selfID: selfID,
                own: CacheMapDigest(
                    epoch: epoch, hashKey: hashKey, clusterSize: clusterSize, entries: try records.mapEntries(),
                    settings: map, last: last),
                hashKey: hashKey, settings: exchange)
        }
    }
}

/// Lets the cache map and the key ring ask for a load record before the node exists as a whole.
actor LoadSignal {
    private var action: (@Sendable () async -> Void)?

    func set(_ action: @escaping @Sendable () async -> Void) { self.action = action }
    func fire() async { await action?() }
}
