internal import Authorization
internal import Cluster
internal import ClusterModel
internal import ClusterSettings
internal import Gossip
internal import Interfaces
internal import Synchronization
internal import Tasks

/// Publishes this node's `NodeReport`, and reads those of the members that are up.
final class NodeReports: NodeComponent {
    typealias Entry = (name: String, member: Member?, content: NodeReport.Content)

    /// The interval at which the node's certificates are read again.
    private static let checkInterval: Duration = .seconds(30)
    /// An unchanged report is sent again after a day, so that those of former members can expire.
    private static let refreshSeconds: Int64 = 86_400
    private static let expirySeconds: Int64 = 3 * 86_400

    private let map: ReplicatedMap<NodeReport>
    private let live: LiveSettings
    private let cluster: ClusterShell
    private let peerAddress: PeerAddress
    private let requests: LatestValue<Void>
    private let own: Mutex<NodeReport.Content>

    /// `requests` asks for a report before the next periodic one.
    init(_ live: LiveSettings, peers: PeerNetwork, requests: LatestValue<Void>) throws {
        self.live = live
        self.requests = requests
        cluster = peers.cluster
        peerAddress = peers.address
        map = try peers.maps.open(NodeReport.self, named: "node-reports")
        let settings: NodeConfiguration = live.local.configuration
        own = Mutex(
            NodeReport.Content(
                settings: settings.localSettings, joinURLs: settings.joinURLs(advertising: peers.address)))
    }

    /// Records the addresses on which the client API listens.
    func announce(_ listening: [APIAddress]) {
        let addresses: [String] = live.local.configuration.clientAddresses(
            listening: listening, advertising: peerAddress)
        own.withLock { $0.clientAddresses = addresses }
    }

    func run() async {
        async let updates: Void = requests.forEach { [self] in await update() }
        async let first: Void = requestWhenJoined()
        repeat { requests.put(()) } while (try? await Task.sleep(for: Self.checkInterval)) != nil
        _ = await (updates, first)
    }

    private func requestWhenJoined() async {
        while !Task.isCancelled, await !map.waitUntilCurrent(within: .seconds(Self.refreshSeconds)) {}
        requests.put(())
    }

    private func update() async {
        let settings: NodeConfiguration = live.local.configuration
        let lifetimes: @Sendable (String) -> [CertificateLifetime] = settings.process.certificateLifetimes
        // A chain expires with its earliest certificate, a CA bundle with its latest.
        let certificates: [String: CertificateLifetime?] = [
            "the certificate": settings.api.tlsCertificate.flatMap { lifetimes($0).min { $0.end < $1.end } },
            "the CA": settings.api.tlsCA.flatMap { lifetimes($0).max { $0.end < $1.end } },
        ]
        let content: NodeReport.Content = own.withLock { content in
            content.certificates = certificates.compactMapValues(\.self)
            content.rejectsSettings = !live.current.problems.isEmpty
            return content
        }
        let now: Int64 = UnixTime.seconds
        map.remove(map.table.entries.filter { $0.time < now - Self.expirySeconds })
        // A node that is alone has no reader.
        guard map.hasCaughtUp else { return }
        let last: NodeReport? = map.table[cluster.selfID]
        if let last, last.content == content, last.time > now - Self.refreshSeconds { return }
        guard let report = try? NodeReport(of: cluster.selfID, time: max(now, (last?.time ?? 0) + 1), content: content)
        else { return }
        await map.update { _ in [report] }
        _ = map.broadcast([report])
    }

    /// Gets the reports that this node has missed, unless the other nodes are slow.
    func catchUp() async { _ = await map.catchUp(within: SettingsService.catchUpTimeout) }

    /// This node, which has no `member`, and then the peers that are up and have reported.
    var entries: [Entry] {
        let table: EntryTable<NodeReport> = map.table
        let peers: [Entry] = cluster.upPeers.compactMap { peer in table[peer.id].map { (peer.name, peer, $0.content) } }
        return [(live.local.configuration.name, nil, own.withLock { $0 })] + peers
    }

    /// The keys in which the effective settings of a node differ from those of most others, for the nodes that have any.
    var differences: [(id: PeerID, name: String, keys: [String])] {
        let entries: [Entry] = entries
        let keys: [[String]] = LocalSettings.differences(
            among: entries.map(\.content.settings), except: live.current.document.sections)
        return zip(entries, keys).filter { !$1.isEmpty }.map { ($0.member?.id ?? cluster.selfID, $0.name, $1) }
    }

    /// The keys in which this node differs, without the names of scopes.
    var ownDifferences: [String] { LocalSettings.redacted(differences.first { $0.id == cluster.selfID }?.keys ?? []) }

    /// Returns an address of each node that may accept a client; none if the client knows no node's own address.
    func clientAddresses(known: [String], isUntrusted: Bool) -> [String] {
        let entries: [Entry] = entries
        guard entries.contains(where: { $0.content.clientAddresses.contains(where: known.contains) }) else { return [] }
        var seen: Set<String> = []
        return entries.compactMap { entry in
            let isReserved: Bool =
                entry.member?.metadata.capabilities.contains(.untrusted) ?? live.current.configuration.isUntrustedNode
            guard isUntrusted || !isReserved else { return nil }
            return entry.content.clientAddresses.first(where: known.contains) ?? entry.content.clientAddresses.first
        }.filter { seen.insert($0).inserted }
    }
}
