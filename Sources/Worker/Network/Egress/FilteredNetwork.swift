package import ClusterModel
internal import Files
internal import Glibc
package import HTTP
package import Isolation
internal import Processes
internal import Synchronization
internal import Tasks

/// A network in which programs reach only what a build's egress lists allow.
///
/// All DNS queries and TCP connections are redirected to the node, which resolves the name itself, checks it and its
/// addresses, and relays the bytes. Other traffic has no way out.
package final class FilteredNetwork: Sendable {
    /// The most distinct messages about failed connections.
    private static let reportsMax = 100
    private static let bufferBytes = 64 << 10
    /// `SO_ORIGINAL_DST` of netfilter.
    private static let originalDestination: Int32 = 80

    private let network: ConfinedNetwork
    private let lists: EgressLists
    private let limits: HTTPLimits
    private let environment: HTTPEnvironment
    private let report: @Sendable (String) -> Void
    private let names = Mutex(NameTable())
    /// Nil once the network has stopped.
    private let reported = Mutex<Set<String>?>([])

    package var namespace: NetworkNamespace { network.namespace }

    /// Creates the network and starts to serve it; the caller must call `stop`.
    ///
    /// `report` receives the reason for each connection that is blocked or fails. With `relaysLoopback`, loopback
    /// addresses are those of the node.
    package init(
        _ lists: EgressLists, limits: HTTPLimits, environment: HTTPEnvironment, relaysLoopback: Bool = false,
        directory: String, report: @escaping @Sendable (String) -> Void
    ) throws {
        let (own, listener) = (NameTable.ownAddress, ConfinedNetwork.host + ":" + ConfinedNetwork.port)
        let network = try ConfinedNetwork(
            links: ["addr add \(own)/32 dev lo", "route add default dev lo src \(own)"],
            rules: [
                "table ip egress {", "chain output {", "type nat hook output priority -100;",
                "udp dport 53 dnat to \(listener)",
                "ip daddr != { \(relaysLoopback ? "" : "127.0.0.0/8, ")\(own) } meta l4proto tcp dnat to \(listener)",
                "}", "}",
            ], directory: directory)
        let queries = try network.namespace.run {
            try NetworkSocket.open(ConfinedNetwork.host, ConfinedNetwork.port, SOCK_DGRAM, .bind)
        }
        self.network = network
        self.lists = lists
        self.limits = limits
        self.environment = environment
        self.report = report
        network.accept { [self] in connect($0) }
        BlockingThread.detach { [self] in
            while network.waitForInput(on: queries) { answer(on: queries) }
        }
    }

    /// Closes all connections; nothing is reported afterwards.
    package func stop() {
        reported.withLock { $0 = nil }
        network.stop()
    }

    private func reportOnce(_ text: String) {
        reported.withLock { reported in
            guard let count = reported?.count, count < Self.reportsMax else { return }
            if reported?.insert(text).inserted == true { report(text) }
        }
    }

    private func answer(on socket: FileDescriptor) {
        // An IPv4 address has the size of `sockaddr`.
        var (client, length) = (sockaddr(), socklen_t(MemoryLayout<sockaddr>.size))
        var query = [UInt8](repeating: 0, count: 512)
        let count = recvfrom(socket.number, &query, 512, 0, &client, &length)
        let received = Array(query.prefix(max(0, count)))
        let response = names.withLock { names in
            names.response(to: received) { name in
                guard let reason = lists.refusal(ofHost: name, .pending) else { return true }
                reportOnce("the connection to \(name) is blocked: \(reason)")
                return false
            }
        }
        if let response { _ = sendto(socket.number, response, response.count, 0, &client, length) }
    }

    private func connect(_ client: FileDescriptor) {
        var (target, length) = (sockaddr_in(), socklen_t(MemoryLayout<sockaddr_in>.size))
        guard getsockopt(client.number, Int32(IPPROTO_IP), Self.originalDestination, &target, &length) == 0 else {
            return
        }
        let address = withUnsafeBytes(of: target.sin_addr) { Array($0) }
        do {
            let server = try TCPDialer.connect(
                to: names.withLock { $0.host(at: address) }, port: target.sin_port.bigEndian, lists: lists,
                limits: limits, environment: environment)
            if relay([client, FileDescriptor(server)]) { return }
        } catch {
            reportOnce(error.description)
        }
        // A reset, because the program would take a normal close for the end of the server's data.
        var reset = linger(l_onoff: 1, l_linger: 0)
        setsockopt(client.number, SOL_SOCKET, SO_LINGER, &reset, socklen_t(MemoryLayout<linger>.size))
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

extension EgressLists {
    package init(_ rules: [EgressRules]) {
        self.init()
        for pair in rules { add(allow: pair.allow, deny: pair.deny) }
    }
}
