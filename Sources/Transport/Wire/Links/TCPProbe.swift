package import ClusterModel
internal import UVLoop

extension PeerLinks {
    /// The maximum number of concurrent probes.
    ///
    /// Further ones return `silent` at once, the weakest evidence.
    static let probesMax = 64

    /// Probes `address` with a new connection and returns the result within `wait`.
    package func probeTCP(at address: PeerAddress, within wait: Duration) async -> TCPProbeResult {
        await withCheckedContinuation { continuation in
            // The result must arrive before the requester's timeout, and timers and actor hops take time.
            let failure = startProbe(
                at: address, within: wait * 3 / 4, connected: {}, finished: { continuation.resume(returning: $0) })
            if let failure { continuation.resume(returning: failure) }
        }
    }

    /// Starts a probe whose callbacks run later, on the event loop's thread.
    ///
    /// If the probe cannot start, this returns its result, and no callback runs.
    package func startProbe(
        at address: PeerAddress, within wait: Duration, connected: @escaping @Sendable () -> Void,
        finished: @escaping @Sendable (TCPProbeResult) -> Void
    ) -> TCPProbeResult? {
        guard !isStopped, listener != nil, probes.count < Self.probesMax else { return .silent }
        let number = nextNumber()
        do {
            let machine = try LinkMachine(role: .prober, configuration: handshakeConfiguration(for: address))
            let connection = try TCPConnection(loop: loop)
            let timer = try LoopTimer(loop: loop) { [weak self] in
                self?.assumeIsolated { $0.finishProbe(number, nil) }
            }
            let probe = TCPProbe(number: number, machine: machine, connection: connection, timer: timer)
            probes[number] = probe
            try probe.dial(address, within: wait, in: self)
            // The probe's callbacks run on this thread, so none of them precedes this line.
            probe.onConnected = connected
            probe.onFinished = finished
            return nil
        } catch {
            probes[number] = nil
            return .unreachable
        }
    }

    /// Ends a probe; a nil outcome means that it timed out.
    func finishProbe(_ number: UInt64, _ outcome: TCPProbeResult?) {
        probes.removeValue(forKey: number)?.finish(outcome)
    }
}

/// A connection that runs only until the peer has proved its identity.
///
/// It is confined to the event loop's thread.
final class TCPProbe {
    /// Identifies the probe within the node.
    private let number: UInt64
    private var machine: LinkMachine
    private var connection: TCPConnection?
    private var timer: LoopTimer?
    private var isConnected = false
    var onConnected: (() -> Void)?
    var onFinished: ((TCPProbeResult) -> Void)?

    /// `timer` ends the probe without an outcome.
    init(number: UInt64, machine: LinkMachine, connection: consuming TCPConnection, timer: consuming LoopTimer) {
        self.number = number
        self.machine = machine
        self.connection = consume connection
        self.timer = consume timer
    }

    /// Starts the probe, which ends after `wait` at the latest.
    func dial(_ address: PeerAddress, within wait: Duration, in links: isolated PeerLinks) throws {
        let number = number
        try timer?.start(after: wait)
        try connection?.connect(to: SocketAddress(address)) { [weak links] error in
            links?.assumeIsolated { $0.probes[number]?.connected(error, in: $0) }
        }
    }

    private func connected(_ error: UVError?, in links: isolated PeerLinks) {
        if let error { return links.finishProbe(number, error.isConnectionRefused ? .refused : .unreachable) }
        isConnected = true
        onConnected?()
        let number = number
        do {
            try connection?.startReading { [weak links] event in
                links?.assumeIsolated { $0.probes[number]?.read(event, in: $0) }
            }
            let hello = machine.takeHandshakeOutput()
            try connection?.write(hello) { _ in }
        } catch {
            links.finishProbe(number, .unreachable)
        }
    }

    private func read(_ event: TCPConnection.ReadEvent, in links: isolated PeerLinks) {
        guard case .bytes(let bytes) = event else {
            // The peer closed before it identified itself: it is not of this cluster, or has too many links.
            return links.finishProbe(number, .accepted)
        }
        do {
            for case .established(let peer, let bootID) in try machine.receive(bytes) {
                return links.finishProbe(number, .answered(peer: peer, bootID: bootID))
            }
            let reply = machine.takeHandshakeOutput()
            if !reply.isEmpty { try connection?.write(reply) { _ in } }
        } catch {
            links.finishProbe(number, .accepted)
        }
    }

    /// Closes the connection; a nil outcome means that the probe timed out.
    func finish(_ outcome: TCPProbeResult?) {
        connection = nil
        timer = nil
        onFinished.take()?(outcome ?? (isConnected ? .accepted : .silent))
    }
}
