internal import Cluster
internal import ClusterModel
internal import Gossip
internal import HTTP
internal import Logging
internal import Synchronization
internal import Wire
internal import Worker

/// Blocks the ports of all nodes for steps, and for the requests of scoped builds.
///
/// Members announce their listeners to each other.
final class PortBlocker: NodeComponent {
    private static let refreshInterval = Duration.seconds(1)

    /// The number of new members after which the ports are read again, without the members that were forgotten.
    private static let additionsMax = 1_024

    private let settings: NodeConfiguration
    private let peers: PeerNetwork
    private let steps: ContainerExecutor
    private let memberPorts: MemberPorts
    private let logger: Logger
    private let addressAnnouncer: Mutex<AddressAnnouncer>
    private let memberChanges = LatestValue<Void>()
    /// The listeners that each member has announced, with the metadata from which they were read.
    private let members = Mutex<[PeerID: (metadata: MemberMetadata, listener: BlockedPorts.Listener)]>([:])
    private let blocked = Mutex(BlockedPorts())
    private let additions = Atomic(0)

    init(
        _ settings: NodeConfiguration, peers: PeerNetwork, steps: ContainerExecutor, memberPorts: MemberPorts,
        logger: Logger
    ) {
        self.settings = settings
        self.peers = peers
        self.steps = steps
        self.memberPorts = memberPorts
        self.logger = logger
        addressAnnouncer = Mutex(AddressAnnouncer(peers.announcedAddresses))
    }

    func start() async {
        rebuild()
        await blockPorts()
    }

    func run() async {
        async let changes: Void = memberChanges.forEach { await self.blockPorts() }
        try? await peers.cluster.waitUntilStarted()
        while !Task.isCancelled {
            await refreshBlockedPorts()
            try? await Task.sleep(for: Self.refreshInterval)
        }
        await changes
    }

    func memberChanged(_ change: MemberChange) async {
        let (id, metadata) = (change.member.id, change.member.metadata)
        let known = members.withLock { $0[id] }
        guard known?.metadata != metadata else { return }
        let listener = ListenerLabel.listener(of: metadata, mark: HostNetwork.mark)
        members.withLock { $0[id] = (metadata, listener) }
        guard known?.listener != listener else { return }
        if known == nil, !additions.add(1, ordering: .relaxed).newValue.isMultiple(of: Self.additionsMax) {
            blocked.withLock { _ = $0.listeners.insert(listener) }
            memberPorts.add(hosts: listener.hosts.union(listener.elsewhere), ports: listener.ports)
        } else {
            // Other members may share the addresses and ports that this one no longer has.
            rebuild()
        }
        memberChanges.put(())
    }

    /// Returns the label that this node announces, given its machine's current addresses.
    static func listenerLabel(
        _ settings: NodeConfiguration, boundPort: UInt16, advertised: [PeerAddress], addresses: [String]
    ) -> ListenerLabel {
        ListenerLabel(
            peers: PeerAddress(host: settings.cluster.bind.host, port: boundPort), clients: otherListeners(settings),
            advertised: advertised, mark: HostNetwork.mark, addresses: addresses)
    }

    /// Returns the listeners other than the peer port: the client API, HTTP and multicast DNS.
    private static func otherListeners(_ settings: NodeConfiguration) -> [PeerAddress] {
        settings.api.tcpAddresses + [settings.process.httpAddress].compactMap(\.self)
            + (settings.cluster.usesMulticastDNS ? [PeerAddress(host: "0.0.0.0", port: MDNSResponder.port)] : [])
    }

    /// Returns all ports that this node listens on.
    static func ownPorts(_ settings: NodeConfiguration, boundPort: UInt16) -> Set<UInt16> {
        Set([boundPort] + otherListeners(settings).map(\.port))
    }

    /// Reads the listeners of all members again.
    private func rebuild() {
        let all = peers.cluster.knownMembers.map {
            ($0.id, (metadata: $0.metadata, listener: ListenerLabel.listener(of: $0.metadata, mark: HostNetwork.mark)))
        }
        members.withLock { $0 = Dictionary(uniqueKeysWithValues: all) }
        var listeners = Set(all.map { $0.1.listener })
        memberPorts.replace(with: listeners.map { ($0.hosts.union($0.elsewhere), $0.ports) })
        // This node may listen on another port than it advertises.
        listeners.insert(
            BlockedPorts.Listener(hosts: [], ports: Self.ownPorts(settings, boundPort: peers.boundPort), isHere: true))
        blocked.withLock { $0 = BlockedPorts(listeners) }
    }

    /// Passes the current listeners of all nodes to the executor.
    private func blockPorts() async {
        do { try await steps.block(blocked.withLock { $0 }) } catch { logOpenPorts(error) }
    }

    /// Reacts to changed interfaces.
    ///
    /// Each new one is another route to this machine's nodes, for local and remote steps.
    private func refreshBlockedPorts() async {
        do { try await steps.refreshBlockedPorts() } catch { logOpenPorts(error) }
        let addresses = HostNetwork.routableAddresses()
        guard addressAnnouncer.withLock({ $0.isDue(addresses, at: .now) }) else { return }
        let omitted = await peers.cluster.announce { [settings, boundPort = peers.boundPort] metadata in
            Self.listenerLabel(
                settings, boundPort: boundPort, advertised: [metadata.address] + metadata.alternatives,
                addresses: addresses
            ).write(to: &metadata)
        }
        Self.warn(omittedAddresses: omitted, logger)
    }

    /// Warns about the addresses at which steps of other nodes can reach this node.
    static func warn(omittedAddresses addresses: [String], _ logger: Logger) {
        guard !addresses.isEmpty else { return }
        let named = addresses.prefix(5).joined(separator: ", ") + (addresses.count > 5 ? " and others" : "")
        logger.warning(
            """
            steps of other nodes can reach this node's ports at \(named): gossip has \
            no room for more addresses; bind the node and its client API to one address each, or use fewer labels
            """)
    }

    private func logOpenPorts(_ error: any Error) {
        logger.error("cannot block the ports of nodes for steps", metadata: ["error": "\(error)"])
    }
}
