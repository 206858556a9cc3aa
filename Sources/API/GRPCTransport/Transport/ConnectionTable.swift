internal import Admission
internal import Synchronization

/// Enforces the connection limits of one listener.
///
/// A connection is pending until its TLS handshake is done or, without TLS, until its first call. Only pending connections
/// are evicted.
final class ConnectionTable: Sendable {
    private struct State {
        var lastNumber: UInt64 = 0
        var queue = EvictionQueue()
        var pending: [UInt64: Socket] = [:]
        var established: [UInt64: Charge] = [:]
        /// All connections whose tasks have not ended, evicted ones included.
        var open = 0
    }

    /// Evicted connections that may still hold their descriptors.
    private static let closingMax = 16

    private let limits: HTTP2Limits
    private let observer: HTTP2ServerTransport.Observer
    private let connections: ResourcePool
    private let state = Mutex(State())

    init(_ limits: HTTP2Limits, observer: @escaping HTTP2ServerTransport.Observer) {
        self.limits = limits
        self.observer = observer
        connections = ResourcePool(of: "connections", capacity: limits.connectionsMax)
    }

    /// Whether the listener has to wait for evicted connections to end before it accepts more.
    var isEvicting: Bool { state.withLock { $0.open - $0.pending.count - $0.established.count > Self.closingMax } }

    /// Adds a pending connection, and evicts one if there are too many; `remove` has to follow.
    func add(_ socket: Socket) -> EvictionQueue.Entry {
        let (entry, isFull) = state.withLock { state in
            state.lastNumber += 1
            state.open += 1
            let entry = EvictionQueue.Entry(number: state.lastNumber, socket: socket.descriptor)
            state.queue.insert(entry)
            state.pending[entry.number] = socket
            return (entry, state.pending.count > limits.pendingConnectionsMax)
        }
        if isFull, let victim = evictPending() {
            observer(
                "connection evicted", victim.source,
                "more than \(limits.pendingConnectionsMax) connections have not authenticated or made a call")
        }
        return entry
    }

    /// Closes and returns the next pending connection in eviction order.
    @discardableResult
    func evictPending() -> EvictionQueue.Entry? {
        let evicted = state.withLock { state -> (entry: EvictionQueue.Entry, socket: Socket?)? in
            guard let victim = state.queue.victim else { return nil }
            state.queue.remove(victim)
            return (victim, state.pending.removeValue(forKey: victim.number))
        }
        evicted?.socket?.close()
        return evicted?.entry
    }

    /// Ends the pending state; returns false if the connection was evicted or the account's share is used up.
    func establish(_ entry: EvictionQueue.Entry, for account: Account) -> Bool {
        do throws(ShareExceeded) {
            return try state.withLock { state throws(ShareExceeded) in
                if state.established[entry.number] != nil { return true }
                let charge = try connections.share(of: account).take()
                guard state.queue.remove(entry) else { return false }
                state.pending[entry.number] = nil
                state.established[entry.number] = charge
                return true
            }
        } catch {
            observer("connection refused", "\(entry.source) (\(error.reason))", "a share of the connections is used up")
            return false
        }
    }

    /// Forgets a connection that has ended.
    func remove(_ entry: EvictionQueue.Entry) {
        state.withLock { state in
            state.open -= 1
            state.queue.remove(entry)
            state.pending[entry.number] = nil
            state.established.removeValue(forKey: entry.number)?.end()
        }
    }
}
