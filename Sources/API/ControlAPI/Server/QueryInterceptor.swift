internal import Admission
internal import Authorization
internal import GRPCCore
internal import Interfaces

/// Charges each call that is not part of a build to its client's share of queries, until its response has ended.
struct QueryInterceptor: ServerInterceptor {
    /// Most queries are short, and a bake sends one for each target at once.
    static let timeout = Duration.seconds(10)
    /// The starts of the methods that a client needs to run or stop a build.
    private static let exempt = [
        "moby.buildkit.v1.frontend.LLBBridge/", "grpc.health.v1.Health/", AccessRules.solve,
        "moby.buildkit.v1.Control/Session", "moby.buildkit.v1.Control/Status", "peerbuild.v1.Builds/Cancel",
        "peerbuild.v1.Builds/HandOver",
    ]

    let shares: NodeShares

    func intercept<Input: Sendable, Output: Sendable>(
        request: StreamingServerRequest<Input>, context: ServerContext,
        next:
            @concurrent @Sendable (StreamingServerRequest<Input>, ServerContext) async throws ->
            StreamingServerResponse<Output>
    ) async throws -> StreamingServerResponse<Output> {
        let method = context.descriptor.fullyQualifiedMethod
        guard !Self.exempt.contains(where: method.hasPrefix) else { return try await next(request, context) }
        let charge = try await shares.share(of: .queries, for: try context.client).waitForOne(within: Self.timeout) {
            RPCError(code: .resourceExhausted, message: $0.description)
        }
        var contents = try await next(request, context).accepted.get()
        contents.producer = { [produce = contents.producer] writer in
            defer { charge.end() }
            return try await produce(writer)
        }
        return StreamingServerResponse(accepted: .success(contents))
    }
}
