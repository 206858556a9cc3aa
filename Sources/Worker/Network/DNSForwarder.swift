internal import Files
internal import Glibc
internal import Isolation
internal import Processes
internal import Sockets
internal import Tasks

/// Forwards DNS queries to a resolver that only the node can reach, such as systemd-resolved at 127.0.0.53.
///
/// Querying the upstream servers directly would bypass split DNS, such as that of a VPN.
final class DNSForwarder: Sendable {
    private static let port = "53"

    /// The address at which it listens, over UDP and TCP.
    let address: String
    private let signal: CancellationSignal
    private let thread: BlockingThread.Pending<Void>

    init(at address: String, in network: NetworkNamespace, server: String) throws {
        self.address = address
        let signal = try CancellationSignal()
        self.signal = signal
        let listeners = try network.run {
            try [SOCK_DGRAM, SOCK_STREAM].map { try NetworkSocket.open(address, Self.port, $0, .bind) }
        }
        try SystemError.check(listen(listeners[1].number, 16), "listen")
        thread = BlockingThread.begin {
            var exchange = Exchange(server: server, datagrams: listeners[0], connections: listeners[1])
            exchange.run(until: signal)
        }
    }

    func stop() {
        signal.raise()
        thread.wait()
    }

    /// The queries in flight; used only on the forwarder's thread.
    private struct Exchange {
        /// The sender of a query: a UDP address or a TCP connection.
        enum Client {
            case address(sockaddr)
            case connection(FileDescriptor)
        }

        struct Query {
            var client: Client
            var server: FileDescriptor
            var end: ContinuousClock.Instant
        }

        /// The maximum number of queries in flight; beyond it, the oldest is dropped.
        private static let queriesMax = 256
        /// Longer than a client's timeout (RES_TIMEOUT, 5 s).
        private static let queryTimeout = Duration.seconds(10)
        private static let messageBytesMax = 65_537

        let server: String
        let datagrams: FileDescriptor
        let connections: FileDescriptor
        var queries: [Query] = []
        var buffer = [UInt8](repeating: 0, count: messageBytesMax)

        mutating func run(until signal: CancellationSignal) {
            while true {
                var sources = [signal.descriptor, datagrams.number, connections.number]
                for query in queries {
                    sources.append(query.server.number)
                    if case .connection(let socket) = query.client { sources.append(socket.number) }
                }
                var requests = sources.map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
                if poll(&requests, nfds_t(requests.count), queries.isEmpty ? -1 : 1_000) < 0 { continue }
                let ready = Set(requests.filter { $0.revents != 0 }.map(\.fd))
                if ready.contains(signal.descriptor) { return }
                let now = ContinuousClock.now
                queries = queries.filter { $0.end > now && isOpen($0, ready) }
                if ready.contains(datagrams.number) { takeDatagram(now) }
                if ready.contains(connections.number) { takeConnection(now) }
                if queries.count > Self.queriesMax { queries.removeFirst() }
            }
        }

        /// Forwards the available data of a query; returns false when the query has finished.
        private mutating func isOpen(_ query: Query, _ ready: Set<Int32>) -> Bool {
            switch query.client {
            case .address(var client):
                guard ready.contains(query.server.number) else { return true }
                let count = recv(query.server.number, &buffer, buffer.count, 0)
                guard count > 0 else { return false }
                _ = sendto(datagrams.number, buffer, count, 0, &client, socklen_t(MemoryLayout<sockaddr>.size))
                return false
            case .connection(let client):
                for (from, to) in [(client, query.server), (query.server, client)]
                where ready.contains(from.number) {
                    let count = recv(from.number, &buffer, buffer.count, 0)
                    guard count > 0, send(to.number, buffer, count, Int32(MSG_NOSIGNAL)) == count else {
                        return false
                    }
                }
                return true
            }
        }

        private mutating func takeDatagram(_ now: ContinuousClock.Instant) {
            // An IPv4 address has the size of `sockaddr`.
            var client: sockaddr = sockaddr()
            var length: socklen_t = socklen_t(MemoryLayout<sockaddr>.size)
            let count: Int = recvfrom(datagrams.number, &buffer, buffer.count, 0, &client, &length)
            guard count > 0, let server = try? NetworkSocket.open(server, port, SOCK_DGRAM, .connect),
                send(server.number, buffer, count, 0) == count
            else { return }
            queries.append(Query(client: .address(client), server: server, end: now + Self.queryTimeout))
        }

        private mutating func takeConnection(_ now: ContinuousClock.Instant) {
            guard let number = try? acceptSocket(on: connections.number) else { return }
            let client = FileDescriptor(number)
            _ = fcntl(number, F_SETFL, O_NONBLOCK)
            guard let server = try? NetworkSocket.open(server, port, SOCK_STREAM, .connect) else { return }
            queries.append(Query(client: .connection(client), server: server, end: now + Self.queryTimeout))
        }
    }
}
