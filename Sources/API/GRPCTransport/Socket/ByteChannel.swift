internal import GRPCCore

/// A bidirectional byte stream, which one task reads and another writes.
///
/// Both operations support cancellation.
protocol ByteChannel: Sendable {
    /// Returns the next bytes, or nil at the end of the stream.
    func read() async throws -> [UInt8]?
    /// Writes all bytes, waiting while the peer is not reading.
    func write(_ bytes: [UInt8]) async throws
    /// Closes both directions immediately.
    func close()
}

extension HTTP2Connection {
    /// Runs the connection over a channel until either side closes it.
    func run(over channel: some ByteChannel) async {
        var message = "the connection ended"
        // Each task returns whether the connection is over.
        await withThrowingTaskGroup(of: Bool.self) { group in
            group.addTask {
                while let bytes = try await channel.read() {
                    guard bytes.withUnsafeBytes({ self.receive($0) }) else {
                        // Allow time for the peer to receive the reason.
                        try await Task.sleep(for: HTTP2Limits.shutdownTimeout)
                        break
                    }
                }
                return true
            }
            group.addTask {
                while let bytes = await self.nextOutput() { try await channel.write(bytes) }
                return true
            }
            if role == .server {
                group.addTask {
                    try? await Task.sleep(for: HTTP2Limits.handshakeTimeout)
                    return !self.hasReceivedBytes
                }
            }
            do {
                while try await group.next() == false {}
            } catch {
                // The direction that failed first explains why the connection broke.
                if !(error is CancellationError) { message += ": \(error)" }
            }
            group.cancelAll()
            channel.close()
        }
        close(RPCError(code: .unavailable, message: message))
    }
}
