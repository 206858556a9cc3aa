internal import GRPCCore
internal import Synchronization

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
    private enum Finished {
        case reading
        case writing
        case watching
    }

    /// Runs the connection over a channel until either side closes it.
    func run(over channel: some ByteChannel) async {
        let reason = await withTaskGroup(of: Finished.self) { group in
            let failure = FirstFailure()
            group.addTask {
                do {
                    while let bytes = try await channel.read() {
                        guard bytes.withUnsafeBytes({ self.receive($0) }) else {
                            // Allow time for the peer to receive the reason.
                            try await Task.sleep(for: HTTP2Limits.shutdownTimeout)
                            break
                        }
                    }
                } catch { failure.record(error) }
                return .reading
            }
            group.addTask {
                do {
                    while let bytes = await self.nextOutput() { try await channel.write(bytes) }
                } catch { failure.record(error) }
                return .writing
            }
            if role == .server {
                group.addTask {
                    try? await Task.sleep(for: HTTP2Limits.handshakeTimeout)
                    return .watching
                }
            }
            while let finished = await group.next() {
                if case .watching = finished, hasReceivedBytes { continue }
                break
            }
            group.cancelAll()
            channel.close()
            return failure.text
        }
        close(RPCError(code: .unavailable, message: "the connection ended" + (reason.map { ": \($0)" } ?? "")))
    }
}

/// Keeps the error of the direction that failed first, which explains why a connection broke.
final class FirstFailure: Sendable {
    private let first = Mutex<String?>(nil)

    var text: String? { first.withLock { $0 } }

    func record(_ error: any Error) {
        guard !(error is CancellationError) else { return }
        first.withLock { if $0 == nil { $0 = "\(error)" } }
    }
}
