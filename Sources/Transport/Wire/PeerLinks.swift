internal import ClusterKeys
package import ClusterModel
package import Logging
package import Sodium
package import UVLoop

/// A node's peer plane: one UDP socket and one TCP listener on one address, everything sealed with the cluster key.
///
/// The actor lives on a libuv thread of its own, where all its parts are used too: `DatagramPort` has the UDP socket,
/// `LinkTable` says which link leads to a peer, each `Link` moves its own bytes, `StreamServer` serves peers' streams.
package actor PeerLinks {
    /// Serves one stream that a peer opened.
    ///
    /// The stream ends when the handler lets go of it.
    package typealias Handler =
        @Sendable (_ service: String, _ peer: PeerID, _ stream: any PeerStream) async -> Void

    let loop: LoopThread
    /// Whether the loop was made here; one that was lent is not ended.
    private let ownsLoop: Bool
    var configuration: PeerLinkConfiguration
    let logger: Logger
    let own: PeerID
    /// Datagrams of peers, oldest first; bounded, the oldest are dropped when nobody reads.
    package nonisolated let datagrams: AsyncStream<ReceivedDatagram>
    private let inbox: AsyncStream<ReceivedDatagram>.Continuation
    /// Peers that seal with another key than this node, seldom enough to act on each.
    package nonisolated let keyMismatches: AsyncStream<KeyMismatch>
    private let keyMismatchFeed: AsyncStream<KeyMismatch>.Continuation
    let datagramPort: DatagramPort
    let peerKeys: PeerKeyTracker
    let telemetry: LinkTelemetry
    let server: StreamServer
    let watch = LinkKeepalive()

    var listener: TCPListener?
    /// Of whoever drives a protocol on this thread.
    var wakeTimer: LoopTimer?
    /// Memory that bytes of links pass through.
    let pool = BlockPool()
    /// What bulk of all links may pass; nil is no limit.
    var limiter: TokenBucket?
    var limitTimer: LoopTimer?
    var isWaitingForAllowance = false
    /// The link that was the last to send before the limit was reached.
    var lastLimited: UInt64 = 0
    var table = LinkTable()
    var streams: [UInt64: StreamEntry] = [:]
    var probes: [UInt64: TCPProbe] = [:]
    private var lastNumber: UInt64 = 0
    private var isStopped = false

    package nonisolated var unownedExecutor: UnownedSerialExecutor { loop.asUnownedSerialExecutor() }

    /// Makes the keys and the loop's thread; nothing is bound yet.
    ///
    /// Whoever makes one must `stop()` it. `loop` lets several nodes of one process share a thread.
    package init(configuration: PeerLinkConfiguration, logger: Logger, loop lent: LoopThread? = nil) throws {
        self.configuration = configuration
        self.logger = logger
        own = PeerID(rawValue: configuration.identity.id)
        limiter = configuration.bulkRateMax.map { TokenBucket(rate: $0, now: .now) }
        server = StreamServer(bulkMax: configuration.servedBulkMax)
        telemetry = LinkTelemetry(clusterName: configuration.clusterName, logger: logger)
        (datagrams, inbox) = AsyncStream.makeStream(
            of: ReceivedDatagram.self, bufferingPolicy: .bufferingNewest(WireLimits.inboxDatagramsMax))
        (keyMismatches, keyMismatchFeed) = AsyncStream.makeStream(
            of: KeyMismatch.self, bufferingPolicy: .bufferingNewest(WireLimits.loggedSourcesMax))
        peerKeys = PeerKeyTracker(notices: keyMismatchFeed)
        datagramPort = try DatagramPort(configuration: configuration, inbox: inbox, keys: peerKeys, telemetry: telemetry)
        ownsLoop = lent == nil
        loop = try lent ?? LoopThread()
    }

    /// This node's id.
    package nonisolated var peerID: PeerID { own }

    /// Binds both sockets.
    ///
    /// - Returns: the bound address with the actual port.
    /// - Throws: `WireError.bind`.
    package func start() async throws -> PeerAddress {
        guard !isStopped else { throw WireError.stopped }
        do {
            let bound = try bindBoth()
            watch.timer = try LoopTimer(loop: loop) { [weak self] in self?.assumeIsolated { $0.watch.tick(in: $0) } }
            limitTimer = try LoopTimer(loop: loop) { [weak self] in self?.assumeIsolated { $0.resumeAfterRateLimit() } }
            server.keepaliveTimer = try LoopTimer(loop: loop) { [weak self] in
                self?.assumeIsolated { $0.server.sendKeepalives(in: $0) }
            }
            return bound
        } catch {
            throw WireError.bind(address: configuration.bind, reason: error.reason)
        }
    }

    /// Port 0 takes the port that TCP got; it is tried again when UDP has that one in use.
    private func bindBoth() throws(UVError) -> PeerAddress {
        let attempts = configuration.bind.port == 0 ? 16 : 1
        var remaining = attempts
        while true {
            remaining -= 1
            do {
                return try bindOnce()
            } catch {
                listener = nil
                datagramPort.socket = nil
                guard error.isAddressInUse, remaining > 0 else { throw error }
            }
        }
    }

    private func bindOnce() throws(UVError) -> PeerAddress {
        let wanted = SocketAddress(configuration.bind)
        let freshListener = try TCPListener(loop: loop, address: wanted) { [weak self] connection in
            // The connection travels in a box: a closure cannot hand on what it may not copy.
            let box = AcceptedConnection(connection)
            self?.assumeIsolated { $0.accepted(box) }
        }
        let bound = try freshListener.localAddress()
        let freshSocket = try UDPSocket(loop: loop, address: bound) { [weak self] datagram in
            self?.assumeIsolated { $0.datagramPort.receive(datagram) }
        }
        listener = consume freshListener
        datagramPort.socket = consume freshSocket
        return PeerAddress(bound)
    }

    /// Breaks all links, ends all handlers and closes the sockets and the thread.
    ///
    /// Waits until all of that is done.
    package func stop() async {
        guard !isStopped else { return }
        isStopped = true
        for link in table.all { fail(link, .stopped) }
        for number in Array(probes.keys) { finishProbe(number, nil) }
        listener = nil
        datagramPort.socket = nil
        watch.timer = nil
        wakeTimer = nil
        datagramPort.handler = nil
        limitTimer = nil
        inbox.finish()
        keyMismatchFeed.finish()
        for task in server.stop() { await task.value }
        server.handler = nil
        if ownsLoop { await loop.shutDown() }
    }

    /// What was sent and received so far.
    package func counters() -> LinkCounters {
        var counters = telemetry.counted
        for link in table.all { counters.add(link) }
        counters.links = table.peersCount
        counters.openStreams = streams.count
        return counters
    }

    /// Open libuv handles: what a leak test counts.
    package nonisolated var handleCount: Int { loop.handleCount }

    // MARK: For the parts of this type

    /// Runs `body` inside the actor, in order with the loop's other work; from any thread.
    nonisolated func onLoop(_ body: @escaping @Sendable (isolated PeerLinks) -> Void) {
        if loop.isCurrent {
            assumeIsolated { body($0) }
        } else {
            loop.perform { self.assumeIsolated { body($0) } }
        }
    }

    var stopped: Bool { isStopped }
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

    /// Takes another ring; links that are up stay up, they have keys of their own.
    package func replaceKeys(_ ring: ClusterKeyRing) throws {
        try datagramPort.replaceKeys(ring)
        configuration.keys = ring
    }

    /// The peer at `address` has this node's ring: what it was known to seal with says nothing any more.
    package func keyRingMatched(at address: PeerAddress) { peerKeys.dialKeys.agreed(at: address) }

    /// The configuration for a handshake with `address`: with the key that is known there, or whose turn it is.
    func handshakeConfiguration(for address: PeerAddress) -> PeerLinkConfiguration {
        var own = configuration
        own.keys.expire(at: Self.unixSeconds)
        let name = peerKeys.dialKeys.key(for: address, of: own.keys.entries.map(\.fingerprint))
        own.dialKey = own.keys.entries.first { $0.fingerprint == name }?.key
        return own
    }
}
