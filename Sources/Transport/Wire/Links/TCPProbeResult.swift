package import ClusterModel
internal import UVLoop

/// What a TCP connection to a node's address brought: evidence about a member that does not answer datagrams.
package enum TCPProbeResult: Sendable, Hashable {
    /// The host answers, but nothing listens there: the process is gone.
    case refused
    /// The kernel took the connection, but no handshake came back in time: the process is stopped or overloaded.
    case accepted
    /// A node answered the handshake: it lives, and only datagrams do not get through.
    case answered(peer: PeerID, bootID: UInt64)
    /// Nothing came back in time.
    case silent
    /// The network says that there is no way to the host.
    case unreachable
}

extension PeerLinks {
    /// Evidence connections at once; more are told `silent` after no try at all, which accuses nobody.
    static let probesMax = 64

    /// Dials `address` anew, for evidence only, and says what came of it within `wait`.
    package func probeTCP(at address: PeerAddress, within wait: Duration) async -> TCPProbeResult {
        guard !stopped, listener != nil, probes.count < Self.probesMax else { return .silent }
        let number = nextNumber()
        do {
            let machine = try LinkMachine(role: .dialer, configuration: handshakeConfiguration(for: address))
            let connection = try TCPConnection(loop: loop)
            let timer = try LoopTimer(loop: loop) { [weak self] in
                self?.assumeIsolated { $0.finishProbe(number, nil) }
            }
            let probe = TCPProbe(number: number, machine: machine, connection: connection, timer: timer)
            probes[number] = probe
            try probe.dial(address, within: wait, in: self)
            return await withCheckedContinuation { probe.notify($0) }
        } catch {
            probes[number] = nil
            return .unreachable
        }
    }

    /// Ends a probe; without an outcome its time is up.
    func finishProbe(_ number: UInt64, _ outcome: TCPProbeResult?) {
        probes.removeValue(forKey: number)?.finish(outcome)
    }
}

/// One connection for evidence: it goes as far as the peer's answer to a handshake.
///
/// Lives on the loop's thread.
final class TCPProbe {
    /// Names the probe within the node.
    private let number: UInt64
    private var machine: LinkMachine
    private var connection: TCPConnection?
    private var timer: LoopTimer?
    private var isConnected = false
    private var waiter: CheckedContinuation<TCPProbeResult, Never>?
    private var outcome: TCPProbeResult?

    /// `timer` ends the probe without an outcome.
    init(number: UInt64, machine: LinkMachine, connection: consuming TCPConnection, timer: consuming LoopTimer) {
        self.number = number
        self.machine = machine
        self.connection = consume connection
        self.timer = consume timer
    }

    /// Starts; what comes of it is there before `wait` is over.
    func dial(_ address: PeerAddress, within wait: Duration, in links: isolated PeerLinks) throws {
        let number = number
        // The word has to be there before the requester's patience ends, not with it: timers and hops take a while.
        try timer?.start(after: wait * 3 / 4)
        try connection?.connect(to: SocketAddress(address)) { [weak links] error in
            links?.assumeIsolated { $0.probes[number]?.connected(error, in: $0) }
        }
    }

    private func connected(_ error: UVError?, in links: isolated PeerLinks) {
        if let error { return links.finishProbe(number, error.isConnectionRefused ? .refused : .unreachable) }
        isConnected = true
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
            // Closed before it said who it is: nobody of this cluster, or one that cannot take more links.
            return links.finishProbe(number, .accepted)
        }
        do {
            for case .established(let peer, let bootID) in try machine.receive(bytes) {
                return links.finishProbe(number, .answered(peer: peer, bootID: bootID))
            }
        } catch {
            links.finishProbe(number, .accepted)
        }
    }

    /// Tells `continuation` the outcome, now or when there is one.
    func notify(_ continuation: CheckedContinuation<TCPProbeResult, Never>) {
        if let outcome { return continuation.resume(returning: outcome) }
        waiter = continuation
    }

    /// Closes the connection; nil says that the time is up.
    func finish(_ outcome: TCPProbeResult?) {
        let outcome = outcome ?? (isConnected ? .accepted : .silent)
        connection = nil
        timer = nil
        self.outcome = outcome
        waiter?.resume(returning: outcome)
        waiter = nil
    }
}
