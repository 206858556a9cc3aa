internal import DNS
internal import Dispatch
internal import Files
internal import Glibc
package import HTTP
internal import IPAddresses
package import Isolation
internal import Processes
internal import Synchronization
internal import Tasks

/// A network in which programs reach only what a build's egress lists allow.
///
/// All DNS queries and TCP connections are redirected to the node. It passes on the queries that `NameTable` allows,
/// checks each connection's address and the name that resolved to it, and relays the bytes. Other traffic has no way out.
package final class FilteredNetwork: Sendable {
    /// The address of the namespace itself, which no host has (RFC 7600).
    static let ownAddress = "192.0.0.8"
    /// Each query over UDP has a thread; further ones wait in the socket.
    private static let queriesMax = 64
    /// The time for which a program's connection to the name server may be idle.
    private static let queryIdleTimeout = Duration.seconds(10)
    /// The most further addresses of each family that a connection tries if the first one fails.
    private static let alternativesMax = 2
    /// The most distinct messages about failed connections.
    private static let reportsMax = 100
    private static let bufferBytes = 64 << 10
    /// `SO_ORIGINAL_DST` of netfilter.
    private static let originalDestination: Int32 = 80

    private let network: ConfinedNetwork
    private let limits: HTTPLimits
    private let environment: HTTPEnvironment
    private let report: @Sendable (String) -> Void
    private let names: Mutex<NameTable>
    private let servers: NameServers
    /// Nil once the network has stopped.
    private let reported = Mutex<Set<String>?>([])

    package var namespace: NetworkNamespace { network.namespace }

    /// Creates the network and starts to serve it; the caller must call `stop`.
    ///
    /// `report` receives the reason for each connection that is blocked or fails. With `relaysLoopback`, loopback
    /// addresses are those of the node. `resolver` has the name servers and search domains that programs would use
    /// without lists.
    package init(
        limits: HTTPLimits, environment: HTTPEnvironment, resolver: ResolvConf,
        relaysLoopback: Bool = false, directory: String, report: @escaping @Sendable (String) -> Void
    ) throws {
        let (own, listener) = (Self.ownAddress, ConfinedNetwork.host + ":" + ConfinedNetwork.port)
        let network = try ConfinedNetwork(
            links: ["addr add \(own)/32 dev lo", "route add default dev lo src \(own)"],
            rules: [
                "table ip egress {", "chain output {", "type nat hook output priority -100;",
                relaysLoopback ? "" : "ip daddr 127.0.0.0/8 return", "udp dport 53 dnat to \(listener)",
                "tcp dport 53 dnat to \(listener)", "ip daddr != \(own) meta l4proto tcp dnat to \(listener)",
                "}", "}",
            ], directory: directory)
        let queries = try network.namespace.run {
            try NetworkSocket.open(ConfinedNetwork.host, ConfinedNetwork.port, SOCK_DGRAM, .bind)
        }
        self.network = network
        self.limits = limits
        self.environment = environment
        self.report = report
        names = Mutex(
            NameTable(limits.egressLists, searchDomains: resolver.searchDomains, proxies: environment.proxies))
        servers = NameServers(resolver, stopped: network.stopped)
        network.accept { [self] in serve($0) }
        BlockingThread.detach { [self] in serveQueries(on: queries) }
    }

    /// Closes all connections; nothing is reported afterwards.
    package func stop() {
        reportHeldNames()
        reported.withLock { $0 = nil }
        network.stop()
    }

    /// Reports the blocked names below search domains; only once a program has ended is it known that it needed them.
    package func reportHeldNames() {
        for text in names.withLock({ $0.takeHeldReports() }) { reportOnce(text) }
    }

    private func reportOnce(_ text: String) {
        reported.withLock { reported in
            guard let count = reported?.count, count < Self.reportsMax else { return }
            if reported?.insert(text).inserted == true { report(text) }
        }
    }

    // MARK: DNS

    private func serveQueries(on socket: FileDescriptor) {
        let threads = DispatchSemaphore(value: Self.queriesMax)
        var buffer = [UInt8](repeating: 0, count: NameServers.messageBytesMax)
        while network.stopped.waitForInput(on: socket) {
            // An IPv4 address has the size of `sockaddr`.
            var (client, length) = (sockaddr(), socklen_t(MemoryLayout<sockaddr>.size))
            let count = recvfrom(socket.number, &buffer, NameServers.messageBytesMax, 0, &client, &length)
            guard let query = DNSQuery(Array(buffer[..<max(0, count)])) else { continue }
            threads.wait()
            BlockingThread.detach { [self, client, length] in
                let response = response(to: query, overTCP: false)
                _ = withUnsafePointer(to: client) { sendto(socket.number, response, response.count, 0, $0, length) }
                threads.signal()
            }
        }
    }

    private func serveQueries(over client: FileDescriptor) {
        while let query = servers.readMessage(from: client, until: .now + Self.queryIdleTimeout).flatMap(DNSQuery.init)
        {
            let response = response(to: query, overTCP: true)
            guard servers.write(response, to: client, until: .now + Self.queryIdleTimeout) else { return }
        }
    }

    private func response(to query: DNSQuery, overTCP: Bool) -> [UInt8] {
        switch names.withLock({ $0.action(for: query) }) {
        case .respond(let response, let text):
            if let text { reportOnce(text) }
            return response
        case .forward(let host):
            guard let answer = servers.ask(query, overTCP: overTCP) else { return query.response(.serverFailure) }
            guard let host else { return answer.bytes }
            names.withLock { $0.record(answer, of: host) }
            // The namespace has no IPv6, so a host that has nothing else needs a placeholder.
            guard query.kind == .a, answer.code == .success, answer.addresses.isEmpty, !answer.isTruncated,
                !servers.addresses(of: host.name, .aaaa).isEmpty
            else { return answer.bytes }
            return names.withLock { $0.placeholder(for: host, query) }
        }
    }

    // MARK: Connections

    private func serve(_ client: FileDescriptor) {
        var (target, length) = (sockaddr_in(), socklen_t(MemoryLayout<sockaddr_in>.size))
        guard getsockopt(client.number, Int32(IPPROTO_IP), Self.originalDestination, &target, &length) == 0 else {
            return
        }
        let address = IPAddress(bytes: withUnsafeBytes(of: target.sin_addr) { Array($0) })
        let port = target.sin_port.bigEndian
        guard port != 53 else { return serveQueries(over: client) }
        do {
            if relay([client, FileDescriptor(try connect(to: address, port: port))]) { return }
        } catch {
            reportOnce(error.description)
        }
        // A reset, because the program would take a normal close for the end of the server's data.
        var reset = linger(l_onoff: 1, l_linger: 0)
        setsockopt(client.number, SOL_SOCKET, SO_LINGER, &reset, socklen_t(MemoryLayout<linger>.size))
    }

    /// Returns a socket that is connected to the host that a program means by `address`.
    private func connect(to address: IPAddress, port: UInt16) throws(HTTPError) -> Int32 {
        let known = names.withLock { $0.host(at: address) }
        guard let host = known, !names.withLock({ $0.isProxied(host, port: port) }) else {
            return try TCPDialer.connect(
                to: known?.listed ?? "\(address)", port: port, limits: limits, environment: environment)
        }
        var failure: HTTPError?
        if !names.withLock({ $0.isPlaceholder(address, of: host) }) {
            do { return try connect(to: host, at: address, port: port) } catch { failure = error }
        }
        // The program's connection to the node has succeeded, so it will not try the other addresses itself.
        let others = [DNSMessage.Kind.a, .aaaa].flatMap { kind in
            servers.addresses(of: host.name, kind).filter { $0 != address }.prefix(Self.alternativesMax)
        }
        for other in others {
            do { return try connect(to: host, at: other, port: port) } catch { failure = failure ?? error }
        }
        throw failure ?? HTTPError(.connect, "cannot connect to \(host.name):\(port): the name has no address")
    }

    private func connect(to host: NameTable.Host, at address: IPAddress, port: UInt16) throws(HTTPError) -> Int32 {
        if let reason = limits.egressLists.refusal(ofHost: host.listed, .resolved(address)) {
            throw HTTPError(.request, "the connection to \(host.name):\(port) at \(address) is blocked: \(reason)")
        }
        // `NO_PROXY` has exempted the name, and need not have its address.
        var direct = HTTPEnvironment([:])
        direct.openDirectSocket = environment.openDirectSocket
        var checked = limits
        checked.egressLists = EgressLists()
        do {
            return try TCPDialer.connect(
                to: "\(address)", port: port, limits: checked, environment: direct)
        } catch {
            throw HTTPError(error.kind, "\(host.name): \(error.description)")
        }
    }

    /// Copies between two sockets; returns whether both directions ended without an error.
    private func relay(_ sockets: [FileDescriptor]) -> Bool {
        // The bytes that were read from each socket and not yet sent to the other; nil after its end.
        var unsent: [ArraySlice<UInt8>?] = [[], []]
        var buffer = [UInt8](repeating: 0, count: Self.bufferBytes)
        while unsent != [nil, nil] {
            var requests = [pollfd(fd: network.stopped.descriptor, events: Int16(POLLIN), revents: 0)]
            for (side, bytes) in unsent.enumerated() {
                let number = bytes.map { sockets[$0.isEmpty ? side : 1 - side].number } ?? -1
                requests.append(
                    pollfd(fd: number, events: Int16(bytes?.isEmpty == true ? POLLIN : POLLOUT), revents: 0))
            }
            guard poll(&requests, 3, -1) > 0 else { continue }
            guard requests[0].revents == 0 else { return false }
            for side in 0...1 where requests[side + 1].revents != 0 {
                let (from, to) = (sockets[side].number, sockets[1 - side].number)
                let count: Int
                if let bytes = unsent[side], !bytes.isEmpty {
                    count = bytes.withUnsafeBytes {
                        send(to, $0.baseAddress, $0.count, Int32(MSG_DONTWAIT | MSG_NOSIGNAL))
                    }
                    unsent[side] = bytes.dropFirst(max(0, count))
                } else {
                    count = recv(from, &buffer, Self.bufferBytes, Int32(MSG_DONTWAIT))
                    unsent[side] = count == 0 ? nil : ArraySlice(Array(buffer[..<max(0, count)]))
                    if count == 0 { shutdown(to, Int32(SHUT_WR)) }
                }
                if count < 0, errno != EAGAIN, errno != EINTR { return false }
            }
        }
        return true
    }
}
