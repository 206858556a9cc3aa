internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// `grpc.health.v1.Health`: a node is serving unless it rejects new clients or has not joined its cluster yet.
struct HealthService: Grpc_Health_V1_Health.SimpleServiceProtocol {
    /// The interval at which `Watch` checks the status.
    private static let watchInterval = Duration.milliseconds(250)

    /// The known service names; the empty name is the whole server.
    private let names: Set<String>
    private let gate: AdmissionGate
    private let isJoining: @Sendable () -> Bool

    /// `services` are the server's other services.
    init(
        beside services: [any RegistrableRPCService], gate: AdmissionGate = AdmissionGate(),
        isJoining: @escaping @Sendable () -> Bool = { false }
    ) {
        names = Set(services.methods.map(\.service.fullyQualifiedService) + [""])
        self.gate = gate
        self.isJoining = isJoining
    }

    private var status: Grpc_Health_V1_HealthCheckResponse.ServingStatus {
        gate.refusal == nil && !isJoining() ? .serving : .notServing
    }

    func check(
        request: Grpc_Health_V1_HealthCheckRequest, context: ServerContext
    ) async throws -> Grpc_Health_V1_HealthCheckResponse {
        guard names.contains(request.service) else {
            throw RPCError(code: .notFound, message: "unknown service \(request.service)")
        }
        return .with { $0.status = status }
    }

    func list(
        request: Grpc_Health_V1_HealthListRequest, context: ServerContext
    ) async throws -> Grpc_Health_V1_HealthListResponse {
        .with { response in
            for name in names { response.statuses[name] = .with { $0.status = status } }
        }
    }

    /// Sends the current status, and then each change.
    func watch(
        request: Grpc_Health_V1_HealthCheckRequest, response: RPCWriter<Grpc_Health_V1_HealthCheckResponse>,
        context: ServerContext
    ) async throws {
        var sent: Grpc_Health_V1_HealthCheckResponse.ServingStatus?
        while !context.cancellation.isCancelled {
            let current = names.contains(request.service) ? status : .serviceUnknown
            if current != sent { try await response.write(.with { $0.status = current }) }
            sent = current
            try await Task.sleep(for: Self.watchInterval)
        }
    }
}

extension [any RegistrableRPCService] {
    /// The methods that the services register.
    var methods: [MethodDescriptor] {
        var router = RPCRouter<HTTP2ServerTransport>()
        for service in self { service.registerMethods(with: &router) }
        return router.methods
    }
}
