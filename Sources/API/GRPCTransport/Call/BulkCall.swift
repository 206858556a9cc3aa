package import GRPCCore

/// A client call for large numbers of messages, which one task sends and receives in batches.
///
/// GRPCCore passes each message through a chain of generic sequences and tasks. For the 60,000 messages of a context
/// with 20,000 files, that took longer than HTTP/2 itself.
package struct BulkCall: Sendable {
    /// The size at which a batch ends.
    ///
    /// The peer can send more while the reader processes the batch.
    static let batchBytesMax = 256 << 10

    let connection: HTTP2Connection
    let state: CallState

    /// Sends a batch once fewer than `HTTP2Limits.unsentBytesMax` bytes are queued.
    ///
    /// Messages for a call that has ended are dropped; `receive` reports why it ended.
    package func send(_ messages: [[UInt8]]) async {
        if !messages.isEmpty { try? await connection.send(messages, on: state) }
    }

    /// Returns at least one received message, or nil if the peer ended the call successfully.
    ///
    /// - Throws: The peer's status, or the transport error.
    package func receive() async throws(RPCError) -> [[UInt8]]? {
        while let part = try await connection.next(on: state) {
            switch part {
            case .head: continue
            case .message(let first, _):
                return [first] + connection.waitingMessages(on: state, bytesMax: Self.batchBytesMax - first.count)
            case .status(let status, let metadata):
                guard let code = RPCError.Code(status.code) else { return nil }
                throw RPCError(code: code, message: status.message, metadata: metadata)
            }
        }
        return nil
    }

    /// Ends the request, and lets the peer end the call in its own time; its status and further messages are ignored.
    package func finish() { connection.finish(state) }
}
