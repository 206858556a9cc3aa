internal import Admission
internal import CMicroHTTPD
internal import Glibc
internal import Synchronization

/// The open connections of an `HTTPServer`: limits their number, and gives new ones the current certificates.
final class HTTPServerConnections: Sendable {
    private struct Connection {
        var entry: EvictionQueue.Entry
        let socket: Int32
        /// GnuTLS uses them as long as the connection is open.
        let credentials: TLSCredentials?
        var isEvicted = false
    }

    private struct State {
        var lastNumber: UInt64 = 0
        /// By the address of the library's connection object.
        var open: [Int: Connection] = [:]
        var evicted = 0
        var queue = EvictionQueue()
        /// Nil until the first reload: the library has the initial ones.
        var credentials: TLSCredentials?
    }

    private let limit: Int
    private let state = Mutex(State())

    init(limit: Int) { self.limit = limit }

    func use(_ credentials: TLSCredentials) { state.withLock { $0.credentials = credentials } }

    func opened(_ connection: OpaquePointer) {
        let (key, socket) = (Int(bitPattern: connection), peerbuild_http_socket(connection))
        let credentials = state.withLock { state -> TLSCredentials? in
            state.lastNumber += 1
            let entry = EvictionQueue.Entry(number: state.lastNumber, socket: socket)
            state.open[key] = Connection(entry: entry, socket: socket, credentials: state.credentials)
            state.queue.insert(entry)
            if state.open.count - state.evicted > limit { Self.evict(from: &state) }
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

    /// A connection is not evicted while its request is being answered; afterwards it counts as the newest.
    func setBusy(_ isBusy: Bool, _ connection: OpaquePointer) {
        let key = Int(bitPattern: connection)
        state.withLock { state in
            guard let known = state.open[key], !known.isEvicted else { return }
            state.queue.remove(known.entry)
            guard !isBusy else { return }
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
