internal import GRPCCore

/// An HTTP/2 connection whose bytes travel as the messages of another call.
///
/// One task sends the result of `nextOutput`, and another calls `receive`. No further backpressure is needed: HTTP/2's
/// windows bound the input, and output is produced on demand.
package struct HTTP2Tunnel: Sendable {
    let connection: HTTP2Connection

    package init(_ role: HTTP2Role, limits: HTTP2Limits) {
        connection = HTTP2Connection(role, limits: limits)
    }

    /// Waits for the next bytes to send; nil if the connection has ended or the task is cancelled.
    package func nextOutput() async -> [UInt8]? { await connection.nextOutput() }

    /// Processes received bytes.
    ///
    /// - Returns: False if the connection has ended.
    package func receive(_ bytes: UnsafeRawBufferPointer) -> Bool { connection.receive(bytes) }

    /// Closes the connection; active calls fail with `reason`.
    package func close(reason: String) { connection.close(RPCError(code: .unavailable, message: reason)) }
}
