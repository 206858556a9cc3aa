internal import ClusterKeys
package import ClusterModel
package import Logging
package import Sodium
package import UVLoop

/// A node's peer transport: one UDP socket and one TCP listener on one address, encrypted with the cluster key.
///
/// The actor and all its parts run on a dedicated libuv thread. `LinkTable` maps peers to links, each `Link` moves its
/// own bytes, and a `StreamServer` takes the streams that peers open.
package actor PeerLinks {
    package nonisolated let loop: LoopThread
    /// Whether this actor created the loop; a shared loop is not shut down.
    private let ownsLoop: Bool
    var configuration: PeerLinkConfiguration
    let logger: Logger
    /// This node's ID.
    package nonisolated let peerID: PeerID
    /// Received datagrams, oldest first.
    ///
    /// When the buffer is full, the oldest are dropped.
    package nonisolated let datagrams: Inbox<ReceivedDatagram>
    /// Peers that encrypt with another key than this node, rate-limited per peer.
    package nonisolated let keyMismatches: AsyncStream<KeyMismatch>
    private let keyMismatchFeed: AsyncStream<KeyMismatch>.Continuation
    let peerKeys: PeerKeyTracker
    let telemetry: LinkTelemetry
    /// The streams that peers have opened; nil before `listen`.
    var incoming: Inbox<PendingStream>?
    private var tasks: [UInt64: Task<Void, Never>] = [:]

    /// Nil before the node starts and after it stops.
    var socket: UDPSocket?
    var datagramCipher: DatagramCipher
    var replays = ReplayGuard()
    /// The node and the send credit of each address.
    var validator = AddressValidator()
    var addresses = AddressCache()
    var staleAnsweredAt: ContinuousClock.Instant?

    var listener: TCPListener?
    /// Fires `checkLinks`.
    var keepaliveTimer: LoopTimer?
    var isKeepaliveScheduled = false
    /// The buffers for the bytes of links.
    let pool = BlockPool()
    /// The rate limit for the bulk data of all links; nil is no limit.
    var limiter: TokenBucket?
    var limitTimer: LoopTimer?
    var isWaitingForAllowance = false
    /// The last link that sent before the rate limit was reached.
    var lastLimited: UInt64 = 0
    /// The nodes that were removed from the cluster.
    var refusedPeers: Set<PeerID> = []
    var table = LinkTable()
    var streams: [UInt64: StreamEntry] = [:]
    var probes: [UInt64: TCPProbe] = [:]
    private var lastNumber: UInt64 = 0
    private(set) var isStopped = false

    package nonisolated var unownedExecutor: UnownedSerialExecutor { loop.asUnownedSerialExecutor() }

    /// Derives the keys and starts the event loop, without binding a socket.
    ///
    /// The caller must call `stop()`. With `loop`, several nodes in one process share a thread.
    package init(configuration: PeerLinkConfiguration, logger: Logger, loop sharedLoop: LoopThread? = nil) throws {
        self.configuration = configuration
        self.logger = logger
        peerID = PeerID(rawValue: configuration.identity.id)
        limiter = configuration.bulkRateMax.map { TokenBucket(rate: $0, now: .now) }
        telemetry = LinkTelemetry(clusterName: configuration.clusterName, logger: logger)
        (keyMismatches, keyMismatchFeed) = AsyncStream.makeStream(
            of: KeyMismatch.self, bufferingPolicy: .bufferingNewest(WireLimits.loggedSourcesMax))
        peerKeys = PeerKeyTracker(notices: keyMismatchFeed)
        datagramCipher = try DatagramCipher(
            keys: configuration.keys, clusterName: configuration.clusterName, node: configuration.identity.id,
            bootID: configuration.bootID)
        ownsLoop = sharedLoop == nil
        loop = try sharedLoop ?? LoopThread()
        datagrams = Inbox(loop: loop, capacity: WireLimits.inboxDatagramsMax)
    }

    /// Binds both sockets.
    ///
    /// - Returns: the bound address with the actual port.
    /// - Throws: `WireError.bind`.
    package func start() async throws -> PeerAddress {
        guard !isStopped else { throw WireError.stopped }
        do {
            let bound = try bindBoth()
            keepaliveTimer = try LoopTimer(loop: loop) { [weak self] in self?.assumeIsolated { $0.checkLinks() } }
            limitTimer = try LoopTimer(loop: loop) { [weak self] in self?.assumeIsolated { $0.resumeAfterRateLimit() } }
            return bound
        } catch {
            throw WireError.bind(address: configuration.bind, reason: error.reason)
        }
    }

    /// With port 0, UDP takes the port that TCP got; if that is in use, both are bound again.
    private func bindBoth() throws(UVError) -> PeerAddress {
        var remaining = configuration.bind.port == 0 ? 16 : 1
        while true {
            remaining -= 1
            do {
                return try bindOnce()
            } catch {
                listener = nil
                socket = nil
                guard error.isAddressInUse, remaining > 0 else { throw error }
            }
        }
    }

    private func bindOnce() throws(UVError) -> PeerAddress {
        let wanted = SocketAddress(configuration.bind)
        let freshListener = try TCPListener(loop: loop, address: wanted) { [weak self] connection in
            // A closure cannot pass on a noncopyable value, so the connection is boxed.
            let box = AcceptedConnection(connection)
            self?.assumeIsolated { $0.accepted(box) }
        }
        let bound = try freshListener.localAddress()
        let freshSocket = try UDPSocket(loop: loop, address: bound) { [weak self] datagram in
            // An acknowledgement must reach its reader before the timeout of its probe fires.
            self?.loop.runJobs { self?.assumeIsolated { $0.receive(datagram) } }
        }
        listener = consume freshListener
        socket = consume freshSocket
        return PeerAddress(bound)
    }

    /// Starts a task that `stop` cancels and awaits; does nothing after `stop`.
    ///
    /// With `staysOnLoop`, all of its work runs on the event loop's thread, and must not block.
    package func startTask(staysOnLoop: Bool, _ work: @escaping @Sendable () async -> Void) {
        guard !isStopped else { return }
        let number = nextNumber()
        // Detached, because the work is not that of the caller's build or trace.
        tasks[number] = Task.detached(executorPreference: staysOnLoop ? LoopTaskExecutor(loop) : nil) {
            await work()
            self.onLoop { $0.tasks[number] = nil }
        }
    }

    /// Closes all links and sockets, cancels the tasks, stops the thread, and waits for all of that.
    package func stop() async {
        guard !isStopped else { return }
        isStopped = true
        for link in table.all { fail(link, .stopped) }
        for number in Array(probes.keys) { finishProbe(number, nil) }
        listener = nil
        socket = nil
        keepaliveTimer = nil
        limitTimer = nil
        await datagrams.finish()
        await incoming?.finish()
        keyMismatchFeed.finish()
        for task in tasks.values { task.cancel() }
        for task in tasks.values { await task.value }
        if ownsLoop { await loop.shutDown() }
    }

    /// Returns the counters since the start.
    package func counters() -> LinkCounters {
        var counters = telemetry.counted
        for link in table.all { counters.add(link) }
        counters.links = table.peersCount
        counters.openStreams = streams.count
        return counters
    }

    /// The number of open libuv handles, for leak tests.
    package nonisolated var handleCount: Int { loop.handleCount }

    // MARK: Internal helpers

    /// Runs `body` on the actor, in order with the loop's other work.
    ///
    /// It may be called from any thread.
    nonisolated func onLoop(_ body: @escaping @Sendable (isolated PeerLinks) -> Void) {
        if loop.isCurrent {
            assumeIsolated { body($0) }
        } else {
            loop.perform { self.assumeIsolated { body($0) } }
        }
    }

    var now: ContinuousClock.Instant { ContinuousClock.now }

    func nextNumber() -> UInt64 {
        lastNumber += 1
        return lastNumber
    }
}

extension SocketAddress {
    init(_ address: PeerAddress) { self.init(host: address.host, port: address.port) }
}

extension PeerAddress {
    init(_ address: SocketAddress) { self.init(host: address.host, port: address.port) }
}

extension PeerLinks {
    /// The keys that links and datagrams use now.
    package var keys: ClusterKeyRing { configuration.keys }

    /// Replaces the key ring.
    ///
    /// Established links have their own session keys, and stay open until `closeLinksOfRemovedKeys`. But a ring with
    /// new keys must not reach a peer that it does not admit: a node that was down during a rotation may have accepted
    /// a stranger with the old key before it learned of that.
    ///
    /// The links to the `retained` peers, which get the new keys at the same time, stay open nevertheless.
    package func replaceKeys(_ ring: ClusterKeyRing, retained: Set<PeerID> = []) throws {
        try datagramCipher.replaceKeys(ring)
        let known = Set(configuration.keys.entries.map(\.fingerprint))
        configuration.keys = ring
        guard ring.installed.contains(where: { !known.contains($0.fingerprint) }) else { return }
        for link in table.all where hasOnlyRemovedKey(link) {
            link.awaitsProof = link.peer.map(retained.contains) ?? false
            if !link.awaitsProof { close(link, "its cluster key was removed") }
        }
    }

    /// Whether a peer has a link, and none that was only retained by `replaceKeys`.
    package func hasProvenKey(_ peer: PeerID) -> Bool {
        let links: [Link] = table.all.filter { $0.peer == peer }
        return !links.isEmpty && !links.contains(where: \.awaitsProof)
    }

    /// Closes the links of these nodes, and accepts neither links nor datagrams of them, whichever key they have.
    package func refuse(_ peers: Set<PeerID>) {
        refusedPeers = peers
        for link in table.all where link.peer.map(peers.contains) ?? false { close(link, "its node was removed") }
    }

    /// Forgets the key recorded for `address`, because that peer now has this node's ring.
    package func keyRingMatched(at address: PeerAddress) { peerKeys.dialKeys.agreed(at: address) }

    /// Returns the configuration for a handshake with `address`, with the peer's known key or the next one to try.
    func handshakeConfiguration(for address: PeerAddress) -> PeerLinkConfiguration {
        var own = configuration
        own.keys.expire(at: Self.unixSeconds)
        let name = peerKeys.dialKeys.key(for: address, of: own.keys.entries.map(\.fingerprint))
        own.dialKey = own.keys.entries.first { $0.fingerprint == name }?.key
        return own
    }
}
