internal import Authorization
internal import CacheMap
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import LLB
internal import Scheduler
internal import Solver

extension Dispatcher {
    /// A vertex to run, with what its builds require of the run and want to know about it.
    struct Work: Sendable {
        var assignment: Assignment
        var vertex: Vertex
        /// The request that its node gets.
        var step: StepRequest
        /// The build whose `max-parallelism` the step counts against, and that limit.
        var parallelism: (build: BuildID, stepsMax: Int?)
        var broadcaster: ProgressBroadcaster
        /// The names of the segment's vertices from this one on.
        var segment: [String]
        /// Returns the existing snapshots that the rest of the segment reads, other than its own results.
        var prefetch: @Sendable () async -> [SnapshotSelection]
        /// The alternatives to running the step that were considered, for the report.
        var alternatives: [BuildReport.Candidate] = []
        /// The names of nodes that get the step only if no other node can.
        var antiAffinity: Set<String> = []
        /// See `PlacementRequest.mountHolders`.
        var mountHolders: [[PeerID]] = []
        /// The runs whose writes to cache mounts the step requires.
        var mountWriters: [Lineage.Run] = []
        /// The starts of the step's process for its builds.
        var starts = StepStarts()
        /// The label constraints of each build that shares it.
        var buildLabels: [[LabelConstraint]] = []
        /// The limits of its cache scope.
        var scopeLimits = ScopeLimits()
        /// Replicates the step's result if it runs on this node.
        var checkpoints: CheckpointReplicator?
        /// The crash counters of all builds that share it.
        var crashes: [StepCrashes] = []
        /// Receives its duration in seconds.
        var timed: @Sendable (Double) async -> Void = { _ in }
        /// Receives the cache mounts that its builds must fill again from an empty directory.
        var emptied: @Sendable ([UInt64]) async -> Void = { _ in }
        /// Receives each node on which it is placed.
        var placed: @Sendable (PeerID) async -> Void = { _ in }

        /// The memory that an exec step asks for.
        var memory = MemoryNeed()
        /// The usage of its runs so far, the last one last.
        let runs = MeasuredRuns()

        var id: VertexID { assignment.vertex }

        /// Returns the size of the layers that an exec step has added to its inputs; nil for other operations.
        func writtenBytes(_ result: VertexResult) -> Int64? {
            guard case .exec = vertex.operation.op else { return nil }
            let inputs = Set(assignment.inputs.flatMap(\.chain.layers).map(\.id))
            return result.outputs.layers.filter { !inputs.contains($0.id) }.totalBytes
        }
    }
}
