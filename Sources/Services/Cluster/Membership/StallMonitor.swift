package import ClusterModel
package import Gossip
package import Logging
internal import Tasks
package import Wire

extension PeerService {
    /// Exchanges full-size packets to test whether transfers work.
    package static let echo = Self("echo")
}

/// Detects peers with which transfers stall although gossip works, and detects their recovery.
///
/// The usual cause is a path that drops large packets (an MTU black hole) or all of TCP. Detection is passive: it reads the
/// kernel's retransmission counters, so a healthy cluster sends nothing for it. The kernel of a stopped or overloaded peer
/// still acknowledges data, so such a peer is not reported.
package actor StallMonitor: NodeComponent {
    private static let checkInterval = Duration.seconds(1)
    /// Consecutive retransmissions that start a diagnosis: 1.4 s at Linux's minimum retransmission timeout.
    private static let retransmissionsMin = 3
    /// The time for which a peer may accept no connection while gossip finds it alive; the failure detector is faster than this.
    private static let diagnosisTimeout = Duration.seconds(10)
    private static let connectTimeout = Duration.seconds(2)
    private static let pollInterval = Duration.milliseconds(300)
    private static let echoTimeout = Duration.seconds(3)
    private static let recheckInterval = Duration.seconds(5)
    /// More than a jumbo frame, so that an echo has a full-size packet at every MTU.
    private static let echoPayload = [UInt8](repeating: 0, count: 10_000)
    /// The maximum numbers of concurrent diagnoses, and of peers per round of echoes.
    private static let diagnosesMax = 16
    private static let echoesMax = 3
    private static let resetReason = "its transfers stall"

    /// The likely causes, for the log and for `status`.
    package static let remedy =
        "check the MTU of its interfaces and tunnels, and that its firewall passes TCP to the peer port"

    private let cluster: ClusterShell
    private let links: PeerLinks
    private let jobs: TaskRegistry
    private let logger: Logger
    private var diagnosed: Set<PeerID> = []
    private var isCheckingOwnSide = false
    private var isRechecking = false
    private var nextRecheck = ContinuousClock.now

    package init(cluster: ClusterShell, links: PeerLinks, jobs: TaskRegistry, logger: Logger) {
        self.cluster = cluster
        self.links = links
        self.jobs = jobs
        self.logger = logger
    }

    package nonisolated func register(in services: inout PeerServiceRegistry) {
        services.register(.echo) { await self.serve($0, from: $1) }
    }

    package func run() async {
        while (try? await Task.sleep(for: Self.checkInterval)) != nil { await poll() }
    }

    /// Starts the diagnoses and rechecks that are due, without waiting for them.
    private func poll() async {
        let stuck = await links.retransmissions().filter { $0.value >= Self.retransmissionsMin }.keys
        for peer in cluster.takeFailedDials().union(stuck)
        where diagnosed.count < Self.diagnosesMax && diagnosed.insert(peer).inserted {
            jobs.start { await self.diagnose(peer) }
        }
        let stalls = cluster.stalls
        guard stalls.isLocal || !stalls.peers.isEmpty, ContinuousClock.now >= nextRecheck else { return }
        nextRecheck = .now + Self.recheckInterval
        jobs.start { await self.recheck() }
    }

    // MARK: Detection

    private func diagnose(_ peer: PeerID) async {
        defer { diagnosed.remove(peer) }
        guard (try? await isStalled(peer)) == true else { return }
        let isNew = cluster.isLive(peer)
        // Before the reset: work that fails over must not choose the same node again.
        if isNew { await cluster.changeStalls { $0.peers.insert(peer) } }
        await links.resetLinks(to: peer, reason: Self.resetReason)
        guard isNew else { return }
        logger.warning("transfers with node \(cluster.name(of: peer)) stall, so this node avoids it; \(Self.remedy)")
        await checkOwnSide(after: peer)
    }

    private func alive(_ peer: PeerID) -> Member? { cluster.upPeers.first { $0.id == peer && $0.state == .alive } }

    /// Distinguishes a stall from a crash, a partition or a short outage, which the failure detector and TCP handle.
    private func isStalled(_ peer: PeerID) async throws -> Bool {
        let deadline = ContinuousClock.now + Self.diagnosisTimeout
        while let member = alive(peer) {
            guard ContinuousClock.now < deadline else { return true }
            switch await links.probeTCP(at: member.address, within: Self.connectTimeout) {
            case .answered: return try await losesNextRetransmission(to: peer)
            case .accepted: return false
            case .refused, .silent, .unreachable: try await Task.sleep(for: Self.pollInterval)
            }
        }
        return false
    }

    /// Whether the next retransmission is lost although small packets get through, so that the path drops large ones.
    private func losesNextRetransmission(to peer: PeerID) async throws -> Bool {
        let before = await retransmissions(to: peer)
        let deadline = ContinuousClock.now + Self.diagnosisTimeout
        var latest = before
        while before > 0, latest == before, ContinuousClock.now < deadline {
            try await Task.sleep(for: Self.pollInterval)
            latest = await retransmissions(to: peer)
        }
        guard latest > before else { return false }
        // Time for its acknowledgement.
        try await Task.sleep(for: Self.pollInterval)
        return await retransmissions(to: peer) >= latest
    }

    private func retransmissions(to peer: PeerID) async -> Int { await links.retransmissions()[peer] ?? 0 }

    /// Blames this node if transfers stall with other peers too; gossip then tells all nodes to avoid it.
    private func checkOwnSide(after peer: PeerID) async {
        guard !cluster.stalls.isLocal, !isCheckingOwnSide else { return }
        isCheckingOwnSide = true
        defer { isCheckingOwnSide = false }
        let others = cluster.livePeers.filter { $0.id != peer && $0.state == .alive }.shuffled().prefix(Self.echoesMax)
        guard !others.isEmpty || cluster.stalls.peers.union([peer]).count > 1 else { return }
        for other in others {
            if await echo(other.id) { return }
            guard await retransmissions(to: other.id) == 0 else { continue }
            // Without lost packets, the peer may only be overloaded.
            let evidence = await links.probeTCP(at: other.address, within: Self.connectTimeout)
            guard evidence == .silent || evidence == .unreachable else { return }
        }
        guard !Task.isCancelled else { return }
        await cluster.changeStalls { $0.isLocal = true }
        logger.warning("transfers of this node stall, so it builds without its peers; \(Self.remedy)")
    }

    // MARK: Recovery

    private func recheck() async {
        guard !isRechecking else { return }
        isRechecking = true
        defer { isRechecking = false }
        let stalls = cluster.stalls
        let peers = cluster.upPeers.map(\.id).filter { stalls.isLocal || stalls.peers.contains($0) }
        if peers.isEmpty { await cluster.changeStalls { $0.isLocal = false } }
        await withTaskGroup(of: Void.self) { group in
            for peer in peers.shuffled().prefix(Self.echoesMax) { group.addTask { await self.recheck(peer) } }
        }
    }

    private func recheck(_ peer: PeerID) async {
        // The next attempt gets a new connection, without the backoff of this one.
        guard await echo(peer) else { return await links.resetLinks(to: peer, reason: Self.resetReason) }
        await cluster.changeStalls { stalls in
            stalls.peers.remove(peer)
            stalls.isLocal = false
        }
        logger.notice("transfers with node \(cluster.name(of: peer)) work again")
    }

    // MARK: Echoes

    /// Whether full-size packets get to the peer and back in time.
    package func echo(_ peer: PeerID) async -> Bool {
        let passed = try? await cluster.withStream(.echo, to: peer, timeout: Self.echoTimeout) { stream in
            // The peer finishes the stream when it has this node's payload.
            try await Self.exchange(on: stream, messages: 2)
        }
        return passed == true
    }

    /// Answers a peer's echo.
    ///
    /// Peers send echoes only after a stall, so a failed one may be this node's fault.
    private func serve(_ stream: any PeerStream, from peer: PeerID) async {
        let passed = try? await withTimeout(Self.echoTimeout) { try await Self.exchange(on: stream, messages: 1) }
        guard passed != true else { return await stream.finish() }
        stream.reset()
        if cluster.isLive(peer) { await checkOwnSide(after: peer) }
    }

    /// Sends the payload and receives `messages` times; returns whether the peer's payload came.
    private static func exchange(on stream: any PeerStream, messages: Int) async throws -> Bool {
        try await withTaskCancellationHandler {
            try await stream.send(echoPayload)
            var bytes = 0
            for _ in 0..<messages { bytes += try await stream.receive()?.count ?? 0 }
            return bytes == echoPayload.count
        } onCancel: {
            stream.reset()
        }
    }
}

/// The nodes whose transfers stall, by this node's own observation.
package struct StalledPeers: Sendable {
    /// Peers with which transfers stall.
    var peers: Set<PeerID> = []
    /// Whether the fault is on this node's side: transfers stall with every peer that it has tried.
    package internal(set) var isLocal = false

    /// Whether the member is to blame for stalled transfers, by its own report or by this node's observation.
    package func blames(_ member: Member) -> Bool {
        member.load.flags.contains(.transfersStall) || !isLocal && peers.contains(member.id)
    }

    /// Whether this node exchanges work and data with the member.
    func allows(_ member: Member) -> Bool { !isLocal && !blames(member) }
}
