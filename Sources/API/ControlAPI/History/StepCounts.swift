internal import OCI
internal import Interfaces

/// How many steps a build had, and how they ended.
struct StepCounts {
    private struct Step {
        var isCached = false
        var isCompleted = false
    }

    private var steps: [Digest: Step] = [:]
    private(set) var warnings = 0
    /// The last step that failed by itself; those before it may have been without consequence, such as the import of a cache.
    private(set) var failed: VertexProgress?

    var total: Int { steps.count }
    var cached: Int { steps.values.count { $0.isCached } }
    var completed: Int { steps.values.count { $0.isCompleted } }

    mutating func note(_ event: BuildEvent) {
        switch event {
        case .vertex(let vertex):
            var step = steps[vertex.digest] ?? Step()
            step.isCached = step.isCached || vertex.isCached
            step.isCompleted = step.isCompleted || vertex.completed != nil
            steps[vertex.digest] = step
            if !vertex.error.isEmpty, vertex.error != BuildError.cancelledMessage { failed = vertex }
        case .warning: warnings += 1
        case .status, .log: break
        }
    }
}
