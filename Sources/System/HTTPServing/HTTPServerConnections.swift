internal import Admission
internal import CMicroHTTPD
internal import Glibc
internal import Synchronization

/// The open connections of an `HTTPServer`: limits their number and idle time, and gives new ones the certificates.
final class HTTPServerConnections: Sendable {
    private struct Connection {
        var entry: EvictionQueue.Entry
        let socket: Int32
        /// GnuTLS uses them as long as the connection is open.
        let credentials: TLSCredentials?
        var isEvicted = false
        var isAnswering = false
        var isScreened: Bool = false
    }

    private struct State {
        var lastNumber: UInt64 = 0
        /// By the address of the library's connection object.
        var open: [Int: Connection] = [:]
        var evicted = 0
        /// Whether a task closes idle connections; it ends with the last connection.
        var isMonitored = false
        var queue = EvictionQueue()
        /// Nil until the first reload: the library has the initial ones.
        var credentials: TLSCredentials?
    }

    private let limit: Int
    private let idleTimeoutSeconds: Int
    private let state = Mutex(State())

    init(_ limits: HTTPServerLimits) {
        limit = limits.connectionsMax
        idleTimeoutSeconds = limits.idleTimeoutSeconds
    }

    /// The idle timeout for libmicrohttpd, which is late enough that `closeIdle` comes first.
    ///
    /// In version 0.9.75, a connection's thread polls without waiting during the last second before that timeout.
    var libraryTimeoutSeconds: UInt32 { UInt32(idleTimeoutSeconds + 3) }

    func use(_ credentials: TLSCredentials) { state.withLock { $0.credentials = credentials } }

    func opened(_ connection: OpaquePointer) {
        let (key, socket) = (Int(bitPattern: connection), peerbuild_http_socket(connection))
        let credentials = state.withLock { state -> TLSCredentials? in
            state.lastNumber += 1
            let entry = EvictionQueue.Entry(number: state.lastNumber, socket: socket)
            state.open[key] = Connection(entry: entry, socket: socket, credentials: state.credentials)
            state.queue.insert(entry)
            if state.open.count - state.evicted > limit { Self.evict(from: &state) }
            if !exchange(&state.isMonitored, with: true) {
                Task { repeat { try? await Task.sleep(for: .seconds(1)) } while self.closeIdle() }
            }
            return state.credentials
        }
        if let credentials { peerbuild_http_use_credentials(connection, credentials.pointer) }
    }

    func closed(_ connection: OpaquePointer) {
        let key = Int(bitPattern: connection)
        state.withLock { state in
            guard let closed = state.open.removeValue(forKey: key) else { return }
            state.queue.remove(closed.entry)
            if closed.isEvicted { state.evicted -= 1 }
        }
    }

    /// Whether the connection has passed the server's `Screening`.
    func isScreened(_ connection: OpaquePointer) -> Bool {
        let key: Int = Int(bitPattern: connection)
        return state.withLock { $0.open[key]?.isScreened ?? false }
    }

    func markScreened(_ connection: OpaquePointer) {
        let key: Int = Int(bitPattern: connection)
        state.withLock { $0.open[key]?.isScreened = true }
    }

    /// Closes the connections that have waited for their clients for the idle timeout; returns whether any is open.
    private func closeIdle() -> Bool {
        state.withLock { state in
            for connection in state.open.values
            where peerbuild_http_idle_milliseconds(connection.socket) / 1_000 >= idleTimeoutSeconds
                && (!connection.isAnswering || peerbuild_http_unsent_bytes(connection.socket) > 0)
            {
                shutdown(connection.socket, Int32(SHUT_RDWR))
            }
            state.isMonitored = !state.open.isEmpty
            return state.isMonitored
        }
    }

    /// Records whether a request is being answered, which is not idle time.
    ///
    /// Meanwhile the connection is evicted only if `isEvictable`; afterwards it counts as the newest.
    func setAnswering(_ isAnswering: Bool, _ connection: OpaquePointer, isEvictable: Bool = true) {
        let key = Int(bitPattern: connection)
        state.withLock { state in
            state.open[key]?.isAnswering = isAnswering
            guard let known = state.open[key], !known.isEvicted, !isAnswering || !isEvictable else { return }
            state.queue.remove(known.entry)
            guard !isAnswering else { return }
            state.lastNumber += 1
            let entry = EvictionQueue.Entry(number: state.lastNumber, source: known.entry.source)
            state.open[key]?.entry = entry
            state.queue.insert(entry)
        }
    }

    /// Closes the connection of the current task's request, given the address of its object.
    func close(_ key: Int) {
        state.withLock { state in
            // The task is cancelled when its request ends, after which another connection may get the address.
            guard !Task.isCancelled, let connection = state.open[key] else { return }
            shutdown(connection.socket, Int32(SHUT_RDWR))
        }
    }

    private static func evict(from state: inout State) {
        guard let victim = state.queue.victim,
            let (key, connection) = state.open.first(where: { $0.value.entry.number == victim.number })
        else { return }
        state.queue.remove(victim)
        state.open[key]?.isEvicted = true
        state.evicted += 1
        // Ends the connection's thread; the library closes the descriptor only after it has called `closed`.
        shutdown(connection.socket, Int32(SHUT_RDWR))
    }
}

/// A certificate chain, its key and the trusted authorities, parsed by GnuTLS.
// @unchecked: GnuTLS shares credentials between threads; nothing changes them after `init`.
final class TLSCredentials: @unchecked Sendable {
    let pointer: OpaquePointer

    init(authority: String, certificate: String, key: String) throws(HTTPServer.StartError) {
        var made: gnutls_certificate_credentials_t?
        let status = peerbuild_http_credentials(authority, certificate, key, &made)
        guard status == 0, let made else {
            throw HTTPServer.StartError(description: "GnuTLS: " + String(cString: gnutls_strerror(status)))
        }
        pointer = made
    }

    deinit { gnutls_certificate_free_credentials(pointer) }
}
