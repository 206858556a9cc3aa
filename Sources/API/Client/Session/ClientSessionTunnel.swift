internal import Foundation
internal import GRPCCore
internal import GRPCTransport
internal import Protos

/// A build's session: the client's gRPC services, which the node calls through `Control.Session`.
///
/// Inside the tunnel, the node is the HTTP/2 client and this process is the server.
struct ClientSessionTunnel: Sendable {
    /// The headers that announce a session.
    private enum Header {
        static let id = "x-docker-expose-session-uuid"
        static let sharedKey = "x-docker-expose-session-sharedkey"
        static let method = "x-docker-expose-session-grpc-method"
    }

    /// The flow-control window inside the tunnel, as in Go's clients.
    private static let windowBytes = 1 << 20

    let id: String
    let sharedKey: String
    /// The methods that the node may call, as `/package.Service/Method`.
    let methods: [String]
    let services: [any RegistrableRPCService]

    /// Serves the node until `end` finishes or the node closes the session.
    func run(over connection: NodeConnection, until end: AsyncStream<Never>) async throws {
        var limits = HTTP2Limits()
        limits.windowBytes = Self.windowBytes
        limits.messageBytesMax = NodeConnection.messageBytesMax
        let tunnel = HTTP2Tunnel(.server, limits: limits)
        let server = GRPCServer(transport: HTTP2ServerTransport(tunnel), services: services)
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await server.serve() }
            group.addTask {
                for await _ in end {}
                tunnel.close(reason: "the build is over")
            }
            defer {
                tunnel.close(reason: "the node has ended the session")
                group.cancelAll()
            }
            try await carry(tunnel, over: connection)
        }
    }

    private func carry(_ tunnel: HTTP2Tunnel, over connection: NodeConnection) async throws {
        var metadata: Metadata = [Header.id: .string(id), Header.sharedKey: .string(sharedKey)]
        for method in methods { metadata.addString(method, forKey: Header.method) }
        try await connection.control.session(metadata: metadata, options: NodeConnection.options) { writer in
            while let bytes = await tunnel.nextOutput() {
                var message = Moby_Buildkit_V1_BytesMessage()
                message.data = Data(bytes)
                try await writer.write(message)
            }
        } onResponse: { response in
            for try await message in response.messages {
                guard message.data.withUnsafeBytes({ tunnel.receive($0) }) else { break }
            }
            tunnel.close(reason: "the node has ended the session")
        }
    }
}
