internal import GRPCCore
internal import GRPCTransport
package import Interfaces
internal import Synchronization
internal import Tasks

/// Serves BuildKit's API beside a stock client, and moves its builds to another node when their coordinator is lost.
///
/// See docs/dev/decisions/032-failover-proxy.md.
package final class FailoverProxy: Sendable {
    /// The data that a client may send ahead, on each call and on the connection.
    private static let windowBytes = 1 << 20

    let tls: NodeConnection.TLS?
    let log: @Sendable (String) -> Void
    /// The address that has failed last comes last.
    let addresses: Mutex<[APIAddress]>
    /// The time at which a client last found no node.
    let gaveUp = Mutex<ContinuousClock.Instant?>(nil)
    private let clients = Mutex<[ObjectIdentifier: ProxiedClient]>([:])

    /// Creates a proxy whose `log` gets one line for each failover.
    ///
    /// The files of `tls` are read for each connection to a node, so they can be replaced.
    package init(to addresses: [APIAddress], tls: NodeConnection.TLS?, log: @escaping @Sendable (String) -> Void) {
        self.addresses = Mutex(addresses)
        self.tls = tls
        self.log = log
    }

    /// Replaces the addresses; those that stay keep their order, so that the proxy keeps its node.
    package func use(_ current: [APIAddress]) {
        addresses.withLock { known in known = known.filter(current.contains) + current.filter { !known.contains($0) } }
    }

    /// Whether no client is connected.
    package var isIdle: Bool { clients.withLock(\.isEmpty) }

    static var limits: HTTP2Limits {
        var limits = HTTP2Limits()
        limits.windowBytes = windowBytes
        limits.cancellationGracePeriod = .zero
        return limits
    }

    /// Takes ownership of a listening socket, and serves it until the task is cancelled.
    ///
    /// `screening` returns why the client of an accepted socket is refused.
    package func serve(on descriptor: Int32, screening: (@Sendable (Int32) -> String?)? = nil) async throws {
        let (arrivals, arrived) = AsyncStream.makeStream(of: (ProxiedClient, CallerConnection).self)
        let server = try HTTP2ServerTransport(
            listening: descriptor, tls: nil, limits: Self.limits, screening: screening)
        try await firstToEnd {
            try await server.serve { call in
                let client = self.clients.withLock { clients in
                    if let known = clients[call.caller.id] { return known }
                    let client = ProxiedClient(of: self)
                    clients[call.caller.id] = client
                    arrived.yield((client, call.caller))
                    return client
                }
                return try await client.serve(call)
            }
        } or: {
            await withDiscardingTaskGroup { group in
                for await (client, caller) in arrivals {
                    group.addTask {
                        await client.run(for: caller)
                        self.clients.withLock { $0[caller.id] = nil }
                    }
                }
            }
        }
    }
}
