internal import Cluster
internal import ClusterModel
internal import Gossip
internal import Logging
internal import Sodium
internal import UVLoop
internal import Wire

/// A cluster member on a real socket.
///
/// It runs only the membership shell, without the rest of a node.
struct BenchNode {
    let links: PeerLinks
    let shell: MembershipShell

    /// The settings that all members of the benchmark share.
    struct Setup {
        var keys: ClusterKeyRing
        var loop: LoopThread
        var origin: ContinuousClock.Instant
        var period: Duration
        var packetLimit: Int
    }

    /// Starts a member that joins through `seeds`, and returns its address and the member.
    static func start(_ number: Int, seeds: [PeerAddress], _ setup: Setup) async throws -> (PeerAddress, BenchNode) {
        var configuration = PeerLinkConfiguration(
            bind: PeerAddress(host: "127.0.0.1", port: 0), identity: try .generate(),
            bootID: BootID.make(unixSeconds: 1_000), keys: setup.keys)
        configuration.packetLimit = setup.packetLimit
        var logger = Logger(label: "bench")
        logger.logLevel = .critical
        let links = try PeerLinks(configuration: configuration, logger: logger, loop: setup.loop)
        let address = try await links.start()
        var gossip = GossipConfiguration()
        gossip.period = setup.period
        gossip.packetLimit = setup.packetLimit
        let membership = try Membership(
            configuration: gossip, id: links.peerID, bootID: configuration.bootID,
            metadata: MemberMetadata(
                name: "bench-\(number)", address: address, platforms: ["linux/amd64"], version: "bench", slots: 2),
            random: SplitMix64(seed: UInt64(number)), now: .zero)
        let shell = MembershipShell(
            membership: membership, links: links, jobs: TaskRegistry(), logger: logger, origin: setup.origin,
            wallClock: { MembershipShell.systemWallClock }, lookUpSeeds: { seeds },
            nextBootID: { BootID.make(unixSeconds: 1_000, after: $0) }, output: { _ in })
        await StreamServer.start(on: links) { _, _, stream in
            do {
                try await shell.serveExchange(stream)
            } catch {
                stream.reset()
            }
        }
        try await shell.begin(seeds: seeds)
        return (address, BenchNode(links: links, shell: shell))
    }

    var upCount: Int { get async { await shell.state.upCount } }
    var counters: GossipCounters { get async { await shell.state.counters } }
    var datagrams: LinkCounters { get async { await links.counters() } }

    func stop() async { await links.stop() }
}
