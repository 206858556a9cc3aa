package import ClusterModel
internal import DNS
package import Logging
internal import UVLoop

/// Discovers nodes on the local networks: the shell of `MDNSResponder`, with one socket each for IPv4 and IPv6.
///
/// It runs on the event loop of the peer links.
package actor MDNSDiscovery {
    private static let groups = [
        SocketAddress(host: "224.0.0.251", port: MDNSResponder.port),
        SocketAddress(host: "ff02::fb", port: MDNSResponder.port),
    ]

    private let links: PeerLinks
    private let logger: Logger
    private let origin: ContinuousClock.Instant
    private var beacon: MDNSResponder
    private var four: UDPSocket?
    private var six: UDPSocket?
    private var timer: LoopTimer?
    private var found: @Sendable ([PeerAddress]) -> Void = { _ in }

    package nonisolated var unownedExecutor: UnownedSerialExecutor { links.unownedExecutor }

    package init(beacon: MDNSResponder, links: PeerLinks, logger: Logger) {
        self.beacon = beacon
        self.links = links
        self.logger = logger
        origin = .now
    }

    /// The number of malformed messages received.
    package var malformed: UInt64 { beacon.malformed }

    /// Starts announcing and querying.
    ///
    /// On each change, `found` receives all known addresses on the event loop's thread. Missing multicast support is
    /// only logged.
    package func start(_ found: @escaping @Sendable ([PeerAddress]) -> Void) {
        self.found = found
        do {
            let fresh = try LoopTimer(loop: links.loop) { [weak self] in
                self?.assumeIsolated { $0.handle(.timer) }
            }
            timer = consume fresh
        } catch {
            return logger.error("cannot start multicast DNS discovery", metadata: ["error": "\(error)"])
        }
        four = socket(for: Self.groups[0])
        six = socket(for: Self.groups[1])
        handle(.start)
    }

    /// Withdraws the announcement and closes the sockets.
    package func stop() {
        guard timer != nil else { return }
        handle(.stop)
        four = nil
        six = nil
        timer = nil
    }

    private func socket(for group: SocketAddress) -> UDPSocket? {
        do {
            return try UDPSocket(loop: links.loop, group: group) { [weak self] datagram in
                self?.assumeIsolated { $0.received(datagram) }
            }
        } catch {
            logger.warning("cannot receive multicast DNS", metadata: ["group": "\(group)", "error": "\(error)"])
            return nil
        }
    }

    private func received(_ datagram: IncomingDatagram) {
        guard datagram.bytes.count <= DNSMessage.bytesMax, let source = datagram.source else { return }
        handle(.datagram([UInt8](datagram.bytes), port: source.port))
    }

    private func handle(_ event: MDNSResponder.Event) {
        let now = MonotonicInstant(nanoseconds: (ContinuousClock.now - origin).nanoseconds)
        for effect in beacon.handle(event, at: now) {
            switch effect {
            case .send(let bytes): send(bytes)
            case .wake(let instant): wake(after: max(.zero, instant - now))
            case .found(let addresses): found(addresses)
            }
        }
    }

    private func wake(after delay: Duration) {
        do {
            try timer?.start(after: delay + .milliseconds(1))
        } catch {
            logger.debug("cannot start the multicast DNS timer", metadata: ["error": "\(error)"])
        }
    }

    /// Sends on all current interfaces, which can change at any time.
    private func send(_ bytes: [UInt8]) {
        var names: Set<String> = []
        for interface in NetworkInterface.all {
            do {
                if interface.address.isIPv6 {
                    guard names.insert(interface.name).inserted else { continue }
                    try six?.join(Self.groups[1], on: interface)
                    try six?.send(bytes, toGroup: Self.groups[1], on: interface)
                } else {
                    try four?.join(Self.groups[0], on: interface)
                    try four?.send(bytes, toGroup: Self.groups[0], on: interface)
                }
            } catch {
                logger.debug("cannot send multicast DNS", metadata: ["on": "\(interface.name)", "error": "\(error)"])
            }
        }
    }
}
