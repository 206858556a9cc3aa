internal import Protos
internal import FoundationEssentials
internal import GRPCCore
internal import GRPCTransport
internal import SwiftProtobuf

/// An HTTP/2 client connection whose bytes travel as the messages of another call.
///
/// The client of `Control.Session` is the HTTP/2 *server* inside.
struct SessionTunnel: Sendable {
    typealias Message = Moby_Buildkit_V1_BytesMessage

    /// Flow-control window inside the tunnel; Go's side takes 1 MiB too.
    static let windowBytes = 1 << 20

    let transport: HTTP2ClientTransport
    private let tunnel: HTTP2Tunnel

    /// Calls can be made at once; they wait for `pump`.
    init() {
        var limits = HTTP2Limits()
        limits.windowBytes = Self.windowBytes
        limits.messageBytesMax = APIServer.messageBytesMax
        tunnel = HTTP2Tunnel(.client, limits: limits)
        transport = HTTP2ClientTransport(tunnel)
    }

    /// Ends all calls.
    func close() { tunnel.close(reason: "the session has ended") }

    /// Moves bytes until either side ends; `close` must follow.
    func pump(
        from incoming: RPCAsyncSequence<Message, any Error>, to outgoing: RPCWriter<Message>
    ) async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask {
                for try await message in incoming {
                    guard message.data.withUnsafeBytes({ tunnel.receive($0) }) else { return }
                }
            }
            group.addTask {
                while let bytes = await tunnel.nextOutput() {
                    try await outgoing.write(.with { $0.data = Data(bytes) })
                }
            }
            defer { group.cancelAll() }
            try await group.next()
        }
    }
}
