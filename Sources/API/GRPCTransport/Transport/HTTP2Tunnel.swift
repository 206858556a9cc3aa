internal import GRPCCore

/// An HTTP/2 connection whose bytes travel as the messages of another call.
///
/// One task sends what `nextOutput` gives, one passes on what arrives. Nothing has to wait for anything: what the connection
/// takes is bounded by its own windows, and it makes bytes only as they are sent.
package struct HTTP2Tunnel: Sendable {
    package enum Side: Sendable {
        case client
        case server
    }

    let connection: HTTP2Connection

    package init(_ side: Side, limits: HTTP2Limits) {
        connection = HTTP2Connection(side == .client ? .client : .server, limits: limits)
    }

    /// The next bytes to send; nil when the connection is over or the task cancelled.
    package func nextOutput() async -> [UInt8]? { await connection.nextOutput() }

    /// Takes bytes that arrived.
    ///
    /// - Returns: false when the connection is over.
    package func receive(_ bytes: UnsafeRawBufferPointer) -> Bool { connection.receive(bytes) }

    /// Ends the connection; calls under way fail with `reason`.
    package func close(reason: String) { connection.close(RPCError(code: .unavailable, message: reason)) }
}
