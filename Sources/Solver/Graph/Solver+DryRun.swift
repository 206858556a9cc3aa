package import CacheMap
package import ClusterModel
package import LLB

/// The state of a build whose shell has carried out all effects except `.run`.
extension Solver {
    /// What a build would do with a vertex.
    package enum Prediction: Hashable, Sendable {
        case available(VertexResult)
        case runs
        /// It is undecided until the ancestor `after` has run; nil if it waits for something else.
        case mayRun(after: VertexID?)
        /// Nothing that lacks a result depends on it.
        case notNeeded(key: CacheKey?)
    }

    /// Returns the prediction for each vertex of a build, in topological order.
    package func predictions(for build: BuildID) -> [(id: VertexID, vertex: Vertex, prediction: Prediction)] {
        let vertices = (verticesByBuild[build] ?? []).compactMap { live[$0] }
        var needed = Set(targets.filter { $0.build == build }.map(\.edge.vertex))
        for vertex in vertices.reversed() where vertex.result == nil {
            if vertex.mustRun || needed.contains(vertex.id) { needed.formUnion(vertex.inputs.map(\.vertex)) }
        }
        var awaited: [VertexID: VertexID] = [:]
        return vertices.map { vertex in
            let prediction: Prediction
            if let result = vertex.result {
                prediction = .available(result)
            } else if vertex.mustRun {
                awaited[vertex.id] = vertex.id
                prediction = .runs
            } else if needed.contains(vertex.id) {
                let after = vertex.inputs.compactMap { awaited[$0.vertex] }.first
                awaited[vertex.id] = after
                prediction = .mayRun(after: after)
            } else {
                prediction = .notNeeded(key: vertex.key)
            }
            return (vertex.id, vertex.vertex, prediction)
        }
    }
}

extension LiveVertex {
    /// Whether its result is wanted, and no lookup is left that could provide it.
    fileprivate var mustRun: Bool {
        guard isResultWanted else { return false }
        if case .running = state { return true }
        return ignoresCache || state == .awaitingInputs
    }
}
