internal import GRPCCore
internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// `grpc.health.v1.Health`: a node is serving unless it rejects new clients or has not joined its cluster yet.
struct HealthService: Grpc_Health_V1_Health.SimpleServiceProtocol {
    /// The known service names; the empty name is the whole server.
    private static let names: Set<String> = [
        "", "moby.buildkit.v1.Control", "moby.buildkit.v1.frontend.LLBBridge", "peerbuild.v1.Cluster",
    ]

    /// The interval at which `Watch` checks the status.
    private static let watchInterval = Duration.milliseconds(250)

    var gate = AdmissionGate()
    var isJoining: @Sendable () -> Bool = { false }

    private var status: Grpc_Health_V1_HealthCheckResponse.ServingStatus {
        gate.refusal == nil && !isJoining() ? .serving : .notServing
    }

    func check(
        request: Grpc_Health_V1_HealthCheckRequest, context: ServerContext
    ) async throws -> Grpc_Health_V1_HealthCheckResponse {
        guard Self.names.contains(request.service) else {
            throw RPCError(code: .notFound, message: "unknown service \(request.service)")
        }
        return .with { $0.status = status }
    }

    func list(
        request: Grpc_Health_V1_HealthListRequest, context: ServerContext
    ) async throws -> Grpc_Health_V1_HealthListResponse {
        .with { response in
            for name in Self.names { response.statuses[name] = .with { $0.status = status } }
        }
    }

    /// Sends the current status, and then each change.
    func watch(
        request: Grpc_Health_V1_HealthCheckRequest, response: RPCWriter<Grpc_Health_V1_HealthCheckResponse>,
        context: ServerContext
    ) async throws {
        var sent: Grpc_Health_V1_HealthCheckResponse.ServingStatus?
        while !context.cancellation.isCancelled {
            let current = Self.names.contains(request.service) ? status : .serviceUnknown
            if current != sent { try await response.write(.with { $0.status = current }) }
            sent = current
            try await Task.sleep(for: Self.watchInterval)
        }
    }
}
