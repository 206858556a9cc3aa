package import GRPCCore

/// A client's call of very many messages, which one task sends and receives in batches.
///
/// GRPCCore hands each message through a chain of generic sequences and tasks. For the 60,000 messages of a context with
/// 20,000 files, that took longer than HTTP/2 itself.
package struct BulkCall: Sendable {
    /// A batch ends with the message that reaches so many bytes; the other side may send more while its reader works on it.
    static let batchBytesMax = 256 << 10

    let connection: HTTP2Connection
    let state: CallState

    /// Sends messages together, after waiting until less than `HTTP2Limits.unsentBytesMax` waits.
    ///
    /// Messages to a call that has ended go nowhere: `receive` says why it ended.
    package func send(_ messages: [[UInt8]]) async {
        if !messages.isEmpty { try? await connection.send(messages, on: state) }
    }

    /// The messages that have arrived, at least one; nil when the other side has ended the call in order.
    ///
    /// - Throws: The other side's status, or the reason why the call broke.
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

    /// Ends the request and waits for the end of the call, whatever its status; drops the messages that still come.
    package func finish() async {
        connection.finish(state)
        while (try? await receive()) != nil {}
    }
}
