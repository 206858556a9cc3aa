internal import Cluster
internal import ClusterModel
internal import Solver
internal import Telemetry

extension Executor {
    /// Calls `execute` in a span that is named after the step, as BuildKit does.
    package func executeInSpan(
        _ execution: StepRequest, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome {
        var attributes: [String: String] = [:]
        if case .vertex(let id) = execution.requester { attributes["vertex"] = "\(id.digest)" }
        guard var span = Span.begin(execution.name, attributes) else {
            return try await execute(execution, observer)
        }
        var failure: String?
        defer { span.end(error: failure) }
        do {
            let outcome = try await span.enclosing { try await execute(execution, observer) }
            let label: String
            switch outcome {
            case .finished(_, let merged, _, _): label = merged ? "shared" : "ran"
            case .failed(let cause): (label, failure) = ("failed", cause.message)
            case .inputLost: label = "input lost"
            case .requeued, .rejected: label = "moved"
            }
            span.attributes["peerbuild.outcome"] = label
            return outcome
        } catch {
            failure = "\(error)"
            throw error
        }
    }
}
