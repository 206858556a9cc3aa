internal import OCI
internal import Solver

/// A build's failure with the vertex that caused it.
struct SolveFailure: Error, CustomStringConvertible {
    var vertex: Digest
    var failure: VertexFailure

    var description: String { failure.message }
}
