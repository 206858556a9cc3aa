internal import ClusterCache
internal import LLB
internal import OCI
internal import Solver
internal import Telemetry

extension SolverShell {
    /// Starts a span for a vertex, with BuildKit's name and attribute.
    func beginSpan(_ prefix: String, of id: VertexID) -> Span? {
        Span.begin(prefix + (solver.vertex(id)?.name ?? ""), ["vertex": "\(id.digest)"])
    }

    /// Counts the executions saved because several builds shared the vertex.
    func countSharing(of id: VertexID) {
        let others = UInt64(clamping: owners(of: id).count - 1)
        records.meters.update { $0.stepsSavedByDeduplication += others }
    }
}
