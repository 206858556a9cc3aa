internal import DNS
internal import Files
internal import Glibc
internal import HTTP
internal import IPAddresses
internal import Processes
internal import Synchronization

/// The name servers of a `FilteredNetwork`, which the node asks from its own network; the methods block their thread.
final class NameServers: Sendable {
    /// Less than a resolver waits (RES_TIMEOUT, 5 s), so that the next server's answer still reaches it.
    private static let timeout = Duration.seconds(4)
    /// A resolver uses no more (MAXNS).
    private static let serversMax = 3
    static let messageBytesMax = 65_535

    /// A server that has not answered moves to the end.
    private let servers: Mutex<[String]>
    private let stopped: CancellationSignal

    init(_ resolver: ResolvConf, stopped: CancellationSignal) {
        let listed = Array(resolver.nameServers.prefix(Self.serversMax))
        // The default of resolv.conf(5).
        servers = Mutex(listed.isEmpty ? ["127.0.0.1"] : listed)
        self.stopped = stopped
    }

    /// Returns the first answer that is not a server's failure, or else the last one; nil if no server answers.
    func ask(_ query: DNSQuery, overTCP: Bool) -> DNSQuery.Answer? {
        var last: DNSQuery.Answer?
        for server in servers.withLock({ $0 }) {
            guard let answer = ask(server, query, overTCP: overTCP) else {
                servers.withLock { all in all = all.filter { $0 != server } + [server] }
                continue
            }
            if answer.code == .success || answer.code == .noSuchName { return answer }
            last = answer
        }
        return last
    }

    /// Returns the addresses in a name's records of one type.
    func addresses(of name: String, _ kind: DNSMessage.Kind) -> [IPAddress] {
        guard let query = DNSQuery(name: name, kind, id: .random(in: 0...UInt16.max)) else { return [] }
        let answer = ask(query, overTCP: false)
        return (answer?.isTruncated == true ? ask(query, overTCP: true) : answer)?.addresses ?? []
    }

    private func ask(_ server: String, _ query: DNSQuery, overTCP: Bool) -> DNSQuery.Answer? {
        let end = ContinuousClock.now + Self.timeout
        guard let socket = try? NetworkSocket.open(server, "53", overTCP ? SOCK_STREAM : SOCK_DGRAM, .connect) else {
            return nil
        }
        if overTCP {
            guard write(query.bytes, to: socket, until: end) else { return nil }
            return readMessage(from: socket, until: end).flatMap(query.answer(in:))
        }
        guard send(socket.number, query.bytes, query.bytes.count, 0) == query.bytes.count else { return nil }
        while let datagram = receive(Self.messageBytesMax, from: socket, until: end) {
            if let answer = query.answer(in: datagram) { return answer }
        }
        return nil
    }

    // MARK: Messages over TCP, which start with their length (RFC 1035 §4.2.2)

    /// Returns nil if the connection or the time ends first.
    func readMessage(from socket: FileDescriptor, until end: ContinuousClock.Instant) -> [UInt8]? {
        func read(_ count: Int) -> [UInt8]? {
            var bytes: [UInt8] = []
            while bytes.count < count {
                guard let piece = receive(count - bytes.count, from: socket, until: end) else { return nil }
                bytes += piece
            }
            return bytes
        }
        return read(2).flatMap { read(Int($0[0]) << 8 | Int($0[1])) }
    }

    /// Returns whether the whole message was sent in time.
    func write(_ message: [UInt8], to socket: FileDescriptor, until end: ContinuousClock.Instant) -> Bool {
        var rest = [UInt8(truncatingIfNeeded: message.count >> 8), UInt8(truncatingIfNeeded: message.count)] + message
        while !rest.isEmpty {
            guard wait(for: POLLOUT, on: socket, until: end) else { return false }
            let count = send(socket.number, rest, rest.count, Int32(MSG_DONTWAIT | MSG_NOSIGNAL))
            guard count > 0 else { return false }
            rest.removeFirst(count)
        }
        return true
    }

    private func receive(_ countMax: Int, from socket: FileDescriptor, until end: ContinuousClock.Instant) -> [UInt8]? {
        guard wait(for: POLLIN, on: socket, until: end) else { return nil }
        var bytes = [UInt8](repeating: 0, count: countMax)
        let count = recv(socket.number, &bytes, countMax, Int32(MSG_DONTWAIT))
        return count > 0 ? Array(bytes[..<count]) : nil
    }

    private func wait(for event: Int32, on socket: FileDescriptor, until end: ContinuousClock.Instant) -> Bool {
        var requests = [
            pollfd(fd: stopped.descriptor, events: Int16(POLLIN), revents: 0),
            pollfd(fd: socket.number, events: Int16(event), revents: 0),
        ]
        while case let left = end - .now, left > .zero {
            if poll(&requests, 2, Int32(left / .milliseconds(1)) + 1) > 0 { return requests[0].revents == 0 }
        }
        return false
    }
}
