internal import GRPCCore
internal import Synchronization

/// A connection as bytes in both directions: one task reads, another one writes.
///
/// Both give up when their task is cancelled.
protocol ByteChannel: Sendable {
    /// The next bytes; nil at the end.
    func read() async throws -> [UInt8]?
    /// Writes everything, waiting while the other side takes nothing.
    func write(_ bytes: [UInt8]) async throws
    /// Ends both directions at once.
    func close()
}

extension HTTP2Connection {
    private enum Finished {
        case reading
        case writing
        case watching
    }

    /// Carries the connection over a channel until either side ends it.
    func run(over channel: some ByteChannel) async {
        let reason = await withTaskGroup(of: Finished.self) { group in
            let failure = FirstFailure()
            group.addTask {
                do {
                    while let bytes = try await channel.read() {
                        guard bytes.withUnsafeBytes({ self.receive($0) }) else {
                            // Time to send and read the reason.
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

/// Why a connection broke: of its two directions the first one to fail knows.
final class FirstFailure: Sendable {
    private let first = Mutex<String?>(nil)

    var text: String? { first.withLock { $0 } }

    func record(_ error: any Error) {
        guard !(error is CancellationError) else { return }
        first.withLock { if $0 == nil { $0 = "\(error)" } }
    }
}
