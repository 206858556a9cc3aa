internal import GRPCCore
internal import GRPCTransport
internal import Interfaces

/// Rejects new clients of a draining node at their first call, with `Unavailable`.
///
/// Clients treat that code as a builder that is not ready: buildx and `buildctl --wait` retry every second, and
/// `peerbuild build` tries its next address.
struct AdmissionInterceptor: ServerInterceptor {
    private static let service = "moby.buildkit.v1.Control"
    /// The methods that clients call first.
    private static let methods: Set<String> = ["Info", "ListWorkers", "Solve", "Status"]

    let gate: AdmissionGate

    func intercept<Input: Sendable, Output: Sendable>(
        request: StreamingServerRequest<Input>, context: ServerContext,
        next:
            @concurrent @Sendable (StreamingServerRequest<Input>, ServerContext) async throws ->
            StreamingServerResponse<Output>
    ) async throws -> StreamingServerResponse<Output> {
        let method = context.descriptor.method
        guard context.descriptor.service.fullyQualifiedService == Self.service, Self.methods.contains(method),
            let caller = context.transportSpecific as? CallerConnection
        else { return try await next(request, context) }
        let isBuild = method == "Solve"
        if let refusal = gate.admit(caller.id, isBuild: isBuild, at: .now, isConnected: { caller.isOpen }) {
            // A waiting client polls `Info`. Behind a load balancer, its next connection reaches another node.
            if method == "Info" { caller.sendGoAway() }
            throw RPCError(code: .unavailable, message: refusal)
        }
        defer { if isBuild { gate.buildEnded(of: caller.id, at: .now) } }
        return try await next(request, context)
    }
}
