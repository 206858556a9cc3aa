package import Protos
internal import GRPCCore

/// The calls about a build that has ended.
extension NodeConnection {
    /// The build has its result: its summary is worth no longer wait.
    private static let reportLimit = Duration.seconds(2)

    /// Tells why steps were not cached; empty texts leave the choice to the node.
    package func why(step: String, build: String, against: String) async throws -> Peerbuild_V1_WhyResponse {
        var request = Peerbuild_V1_WhyRequest()
        (request.step, request.ref, request.against) = (step, build, against)
        return try await call("why") { [request] in
            try await Peerbuild_V1_Builds.Client(wrapping: client).why(request, options: Self.options)
        }
    }

    /// Nil when the node gives none in time, as a buildkitd never does.
    func report(of reference: String) async -> BuildSummary.Report? {
        var (request, options) = (Peerbuild_V1_ExplainRequest(), Self.options)
        (request.ref, options.timeout) = (reference, Self.reportLimit)
        guard let response = try? await cluster.explain(request, options: options) else { return nil }
        var report = BuildSummary.Report(
            coordinator: response.coordinator, slots: Int(response.coordinatorSlots), nodes: Int(response.nodes),
            peerBytes: Int64(clamping: response.bytesPulled), registryBytes: Int64(clamping: response.registryBytes))
        for vertex in response.vertices {
            report.steps[vertex.digest] = .init(node: vertex.node, outcome: vertex.outcome, seconds: vertex.seconds)
        }
        return report
    }
}
