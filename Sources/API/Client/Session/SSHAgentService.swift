internal import Foundation
internal import GRPCCore
internal import GRPCTransport
internal import Protos
internal import SwiftProtobuf

/// Forwards connections to the user's SSH agents (`SSH.ForwardAgent`).
struct SSHAgentService: Moby_Sshforward_V1_SSH.ServiceProtocol {
    /// Sockets by ID.
    ///
    /// A step that specifies no ID gets `default`.
    let agents: [String: String]
    /// The IDs whose sockets get all bytes unchanged.
    let rawIDs: Set<String>

    /// The timeout for connecting to an agent.
    private static let connectTimeout = Duration.seconds(5)

    private func socket(_ id: String) throws -> String {
        let name = id.isEmpty ? "default" : id
        guard let path = agents[name] else {
            throw RPCError(code: .notFound, message: "no SSH agent \(name); add --ssh \(name)")
        }
        return path
    }

    func checkAgent(
        request: ServerRequest<Moby_Sshforward_V1_CheckAgentRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Sshforward_V1_CheckAgentResponse> {
        _ = try socket(request.message.id)
        return ServerResponse(message: Moby_Sshforward_V1_CheckAgentResponse())
    }

    func forwardAgent(
        request: StreamingServerRequest<Moby_Sshforward_V1_BytesMessage>, context: ServerContext
    ) async throws -> StreamingServerResponse<Moby_Sshforward_V1_BytesMessage> {
        let id: String = request.metadata.values("buildkit.ssh.id").first ?? ""
        let path: String = try socket(id)
        let isRaw: Bool = rawIDs.contains(id.isEmpty ? "default" : id)
        return StreamingServerResponse { writer in
            let agent = try await Socket.connect(path: path, within: Self.connectTimeout, on: try SocketPoller())
            defer { agent.close() }
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask {
                    // Once the step has closed its end, no more responses are needed.
                    defer { agent.close() }
                    var filter: AgentRequestFilter = AgentRequestFilter()
                    for try await message in request.messages {
                        let bytes: [UInt8] = [UInt8](message.data)
                        try await agent.write(isRaw ? bytes : try filter.requests(after: bytes))
                    }
                }
                while let bytes = try await agent.read() { try await writer.write(.with { $0.data = Data(bytes) }) }
                group.cancelAll()
            }
            return [:]
        }
    }
}
