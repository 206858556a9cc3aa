internal import ClusterCache
internal import LLB
internal import OCI
internal import Solver
internal import Telemetry

/// The solver's part of traces and metrics.
extension SolverShell {
    /// Begins a span about a vertex, with BuildKit's name and attribute.
    func beginSpan(_ prefix: String, of id: VertexID) -> Span? {
        Span.begin(prefix + (solver.vertex(id)?.name ?? ""), ["vertex": "\(id.digest)"])
    }

    /// A vertex has run once for all builds that have it.
    func countSharing(of id: VertexID) {
        let others = UInt64(clamping: owners(of: id).count - 1)
        records.meters.update { $0.stepsSavedByDeduplication += others }
    }
}
