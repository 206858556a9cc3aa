internal import CacheMap
internal import CacheRecords
internal import Cluster
internal import ClusterCache
internal import ClusterKeys
internal import ClusterModel
internal import Execution
internal import Files
internal import GarbageCollection
internal import Gossip
internal import Logging
internal import Login
internal import OCI
internal import Sodium
internal import Wire
internal import Worker

/// The components of a node that deal with other nodes: links, membership, keys, the cache map and replicated maps.
struct PeerNetwork: Sendable {
    let links: PeerLinks
    let cluster: ClusterShell
    let digests: CacheMapShell
    let maps: ReplicatedMaps
    let keys: KeyShell
    let tokens: AccessTokenSigner
    let stalls: StallMonitor
    let seeds: SeedResolver
    let discovery: MDNSDiscovery?
    /// The address that peers use.
    let address: PeerAddress
    /// The port on which the node listens for peers.
    let boundPort: UInt16
    /// The peers that the node had before it started.
    let remembered: [MemberSnapshot]
    /// The addresses of this machine that were announced at startup.
    let announcedAddresses: [String]
    /// The gossip protocol period.
    ///
    /// An eviction is announced this long in advance.
    let gossipPeriod: Duration

    /// Binds the peer port.
    ///
    /// Nothing is sent to the cluster before `ClusterShell.run`. `loadChanged` asks for a new load record.
    ///
    /// - Throws: `NodeError.nothingToAdvertise` if peers could not reach the bound address.
    init(
        _ settings: NodeConfiguration, root: NodeRoot, jobs: TaskRegistry, logger: Logger,
        loadChanged: @escaping @Sendable () -> Void
    ) async throws {
        links = try PeerLinks(configuration: Self.linkConfiguration(settings, root), logger: logger)
        let bound = try await links.start()
        let snapshotFile = MemberSnapshotFile(path: root.path + "/members.json", logger: logger)
        remembered = snapshotFile.load()
        let advertised = Self.advertised(settings, bound, remembered: remembered)
        guard let address = advertised.first else {
            await links.stop()
            throw NodeError.nothingToAdvertise(bound)
        }
        self.address = address
        boundPort = bound.port
        let origin = ContinuousClock.now
        seeds = SeedResolver(seeds: settings.cluster.join, links: links, logger: logger)
        announcedAddresses = HostNetwork.routableAddresses()
        var gossip = GossipConfiguration()
        gossip.packetLimit = settings.cluster.packetLimit
        if !settings.cluster.join.isEmpty { gossip.seedTimeout = settings.cluster.seedTimeout }
        gossipPeriod = gossip.period
        var metadata = Self.metadata(settings, advertised)
        PortBlocker.warn(
            omittedAddresses: PortBlocker.listenerLabel(
                settings, boundPort: boundPort, advertised: advertised, addresses: announcedAddresses
            ).write(to: &metadata), logger)
        let membership = try Membership(
            configuration: gossip, id: root.selfID, bootID: root.bootID, metadata: metadata,
            remembered: remembered, random: SplitMix64(seed: settings.process.randomSeed), now: .zero)
        cluster = ClusterShell(own: membership.own, links: links, file: snapshotFile, logger: logger) {
            [links, seeds, wallClock = settings.process.wallClock, file = root.path + "/boot"] output in
            MembershipShell(
                membership: membership, links: links, jobs: jobs, logger: logger, origin: origin, wallClock: wallClock,
                lookUpSeeds: { await seeds.lookUp() },
                nextBootID: {
                    try BootID.next(file: file, unixSeconds: UInt32(clamping: PeerLinks.unixSeconds), above: $0)
                }, output: output)
        }
        stalls = StallMonitor(cluster: cluster, links: links, jobs: jobs, logger: logger)
        maps = ReplicatedMaps(
            storage: settings.mapStorage, dialer: cluster, bootID: root.bootID,
            expectsPeers: !remembered.isEmpty || !settings.cluster.join.isEmpty, seed: settings.process.randomSeed,
            jobs: jobs, logger: logger)

        let makeExchange = Self.exchangeMaker(settings, root, membership, period: gossip.period)
        let savedMap = root.path + "/cache-map"
        digests = CacheMapShell(
            exchange: try makeExchange(
                root.ring.mapKey, max(1, settings.process.startSeconds), 1, CacheMapShell.saved(savedMap)),
            makeExchange: makeExchange,
            queries: KeyQueryBatcher(
                first: UInt32(truncatingIfNeeded: settings.process.randomSeed),
                datagramBytesMax: membership.directBytesMax),
            cluster: cluster, jobs: jobs, savePath: savedMap, origin: origin, logger: logger, loadChanged: loadChanged)
        keys = KeyShell(
            ring: root.ring, links: links, cluster: cluster, file: root.ringFile,
            graceSeconds: UInt64(settings.cluster.keyGracePeriod.components.seconds), logger: logger,
            loadChanged: loadChanged,
            mapKeyChanged: { [digests] in await digests.rekey($0) })
        tokens = AccessTokenSigner(clusterName: settings.cluster.name) { [keys] in keys.ring }
        discovery =
            settings.cluster.usesMulticastDNS
            ? MDNSDiscovery(
                beacon: MDNSResponder(
                    id: root.selfID, addresses: advertised,
                    random: SplitMix64(seed: settings.process.randomSeed ^ root.identity.id)),
                links: links, logger: logger) : nil
    }

    private static func linkConfiguration(_ settings: NodeConfiguration, _ root: NodeRoot) -> PeerLinkConfiguration {
        var bind: PeerAddress = settings.cluster.bind
        // As in Go, 0.0.0.0 includes IPv6 if the kernel has it, and lets one socket serve both.
        if bind.host == "0.0.0.0", FileDescriptor.text(at: "/proc/sys/net/ipv6/bindv6only")?.first == "0" {
            bind.host = "::"
        }
        var configuration = PeerLinkConfiguration(
            bind: bind, identity: root.identity, bootID: root.bootID, keys: root.ring,
            clusterName: settings.cluster.name)
        configuration.bulkRateMax = settings.cluster.transferRateLimit
        configuration.packetLimit = settings.cluster.packetLimit
        configuration.servedBulkMax = settings.cluster.servedTransfersMax
        return configuration
    }

    /// Returns the addresses to advertise, the preferred one first.
    ///
    /// Empty if none can be found.
    private static func advertised(
        _ settings: NodeConfiguration, _ bound: PeerAddress, remembered: [MemberSnapshot]
    ) -> [PeerAddress] {
        let given = settings.cluster.advertise.prefix(NodeConfiguration.advertiseMax).map {
            PeerAddress(host: $0.host, port: $0.port == 0 ? bound.port : $0.port)
        }
        guard given.isEmpty else { return given }
        var seeds: [PeerAddress] = settings.cluster.join.compactMap { PeerAddress($0) }
        // A node that has joined with a token has no seeds, whose route would show the network of its cluster.
        if settings.cluster.isEnrolled { seeds += remembered.map(\.address).filter { !$0.isLoopback } }
        let found: [PeerAddress] = PeerAddress.reachable(at: bound, seeds: seeds)
        // Many firewalls and CNI plugins admit peers only by IPv4, so 0.0.0.0 advertises IPv6 only if it is the best.
        let prefersIPv4: Bool = settings.cluster.bind.host == "0.0.0.0" && found.first?.host.contains(":") == false
        return prefersIPv4 ? Array(found.prefix(1)) : found
    }

    private static func metadata(_ settings: NodeConfiguration, _ advertised: [PeerAddress]) -> MemberMetadata {
        var metadata = MemberMetadata(
            name: settings.name, address: advertised[0], alternatives: Array(advertised.dropFirst()),
            platforms: settings.worker.platforms.map(\.description), labels: settings.worker.labels,
            version: settings.process.version,
            slots: UInt16(clamping: settings.worker.slots))
        metadata.capabilities = settings.configuredCapabilities.union(
            LocalCapabilities.detect(CDIDeviceCache(settings.devices)))
        let total: Int64 = FileSystem.space(at: settings.root)?.total ?? 0
        metadata.cacheMebibytes = UInt32(clamping: settings.disk.capacity(on: total, share: total) >> 20)
        return metadata
    }

    /// Returns a factory that builds the cache map exchange from the local records, whenever the cluster's map key
    /// changes.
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
            // The key is the same on all nodes of a cluster, and secret from outsiders.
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
