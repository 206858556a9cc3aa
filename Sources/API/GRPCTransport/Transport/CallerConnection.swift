internal import GRPCCore

/// The connection on which a call came; a server's handlers find it in `ServerContext.transportSpecific`.
package struct CallerConnection: ServerContext.TransportSpecific {
    let connection: HTTP2Connection

    /// Equal for all calls of one connection, and no other connection's while this value lives.
    package var id: ObjectIdentifier { ObjectIdentifier(connection) }

    /// The user and process behind a Unix socket, or the name in the certificate and the address; nil for plain TCP.
    package var caller: String? { connection.locked { connection.caller } }

    /// Whether more calls may come.
    package var isOpen: Bool { connection.locked { connection.closing == nil } }

    /// Tells the client to make its next calls on a new connection; those under way go on.
    package func sendAway() { connection.beginShutdown() }
}
