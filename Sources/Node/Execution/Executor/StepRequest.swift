package import CacheMap
package import Cluster
package import ClusterModel
package import GitSource
package import Interfaces
package import LLB
package import Scheduler
package import Solver
internal import Synchronization
package import Worker

/// A request to run one vertex; its executor does not change it (`StepRun`).
package struct StepRequest: Sendable {
    /// Identifies the step's client sessions at the coordinator.
    var requester: Requester
    /// The first build that requested the step, with the highest priority of all builds that share it.
    package var build: BuildIdentity
    package var coordinator: PeerID
    package var operation: Pb_Op
    var resources: Pb_LinuxResources?
    /// For a Git source: what the coordinator has resolved its ref to.
    package var revision: GitRevision?
    package var name: String
    /// The step's key, which is the same in all scopes, as are the aliases.
    package var key: CacheKey
    var aliases: [CacheKey]
    package var inputs: [Assignment.Input]
    package var session: (any StepSession)?
    /// Tracks whether the requester has disconnected or the build has failed over.
    package var link: RequesterConnection?
    /// Whether to run even if a record exists: for `--no-cache`, or because the records are unusable.
    package var ignoresCache: Bool
    /// Whether the user requested `--no-cache`, in which case the result invalidates all older ones.
    package var refreshes = false
    /// The lowest generation that the result may have (`Invalidation`).
    package var generation: Int64 = 0
    /// The coordinator's `Invalidations.checksum`; an executor with another one catches up with the coordinator.
    package var invalidationsChecksum: UInt64 = 0
    /// See `Assignment.lineage`.
    package var lineage = Lineage()
    package var reads = Lineage()
    /// For a step with cache mounts: the mark of the sources that it derives from, which its lineage lacks.
    package var sourceMark = AccessMark()
    /// See `OperationContext.provenSources`.
    package var provenSources: Set<SourceID> = []
    /// The build-specific key of a step that ignores the cache, under which a later coordinator of the build finds the
    /// run.
    package var keyInBuild: CacheKey?
    /// See `OperationContext.resetMounts`.
    package var resetMounts: Set<String> = []
    /// Whether another node sent the request.
    var isFromPeer = false
    /// The coordinator's estimates for the step; nil if it sent none.
    package var estimate: StepEstimate?
    /// Existing inputs of the segment's later vertices, which may be fetched while this one runs.
    var prefetch: [SnapshotSelection] = []
    /// Receives the mounts of a failed step; nil if no client will debug it.
    var failedMounts: FailedStepMounts?
    /// The nodes to which the step must not be requeued while it waits for a slot; nil if it must stay here.
    package var excludedNodes: [PeerID]?
    /// The requirements by which the coordinator chose this node.
    package var constraints = PlacementConstraints()
    package var mountRequirements = MountRequirements()
    /// The starts of its process so far; the executor continues the count.
    package var starts = StepStarts()
    /// The image export that will have the step's layer; nil if none is known.
    package var export: ExpectedExport?

    /// The build's `--memory`; nil for none.
    package var memoryLimitBytes: Int64? { resources.flatMap { $0.memory > 0 ? $0.memory : nil } }

    package init(
        requester: Requester, build: BuildIdentity, coordinator: PeerID, operation: Pb_Op,
        resources: Pb_LinuxResources?, name: String,
        key: CacheKey, aliases: [CacheKey], inputs: [Assignment.Input],
        session: (any StepSession)?, ignoresCache: Bool, prefetch: [SnapshotSelection] = [],
        isDebuggable: Bool = false
    ) {
        self.requester = requester
        self.build = build
        self.coordinator = coordinator
        self.operation = operation
        self.resources = resources
        self.name = name
        self.key = key
        self.aliases = aliases
        self.inputs = inputs
        self.session = session
        self.ignoresCache = ignoresCache
        self.prefetch = prefetch
        failedMounts = isDebuggable ? FailedStepMounts() : nil
    }

    /// Returns the request for one placement, which shares no failed mounts with earlier ones.
    package func attempt(prefetching prefetch: [SnapshotSelection], after starts: Int) -> StepRequest {
        var attempt = self
        attempt.starts = StepStarts(count: starts)
        attempt.prefetch = prefetch
        if failedMounts != nil { attempt.failedMounts = FailedStepMounts() }
        return attempt
    }

    /// Receives a step's events as they happen.
    package struct Observer: Sendable {
        /// Called when the step starts: its claim is granted and its inputs are local.
        var started: @Sendable () -> Void
        var log: @Sendable (_ stream: Int, _ bytes: [UInt8]) -> Void
        var progress: OperationContext.Progress
        /// Called each time the step's process starts on a node (`StepAttempt`).
        var attemptBegan: @Sendable (StepStart) -> Void
        /// Called after each run of the step's container, before the outcome; with a `sample`, during the run.
        var measured: @Sendable (StepUsage) -> Void
        /// Called before the outcome, if the node has begun another start and has not got as far as the process.
        var interrupted: @Sendable (StepStart.Cause) -> Void

        package init(
            started: @escaping @Sendable () -> Void,
            log: @escaping @Sendable (_ stream: Int, _ bytes: [UInt8]) -> Void,
            progress: @escaping OperationContext.Progress,
            attemptBegan: @escaping @Sendable (StepStart) -> Void = { _ in },
            measured: @escaping @Sendable (StepUsage) -> Void = { _ in },
            interrupted: @escaping @Sendable (StepStart.Cause) -> Void = { _ in }
        ) {
            self.started = started
            self.log = log
            self.progress = progress
            self.attemptBegan = attemptBegan
            self.measured = measured
            self.interrupted = interrupted
        }
    }

    /// The outcome of a request.
    package enum Outcome: Sendable {
        /// With `merged`, another requester ran the step meanwhile, and nothing ran for this one.
        case finished(FoundRecord, merged: Bool, moved: TransferredBytes, seconds: Double)
        case failed(VertexFailure)
        case inputLost(Int)
        /// The step did not start, and that node has a free slot.
        case requeued(for: PeerID)
        /// A drain has evicted the step from its node.
        case draining
        /// The node does not satisfy the constraints, or lost its step network during the run; it has these capabilities.
        case rejected(NodeCapabilities)
        /// The step did not start, because its cache mounts lack the writes of earlier steps.
        case blocked(CacheMountError)

        static func merged(_ record: FoundRecord) -> Outcome {
            .finished(record, merged: true, moved: TransferredBytes(), seconds: 0)
        }

        /// The snapshots that the coordinator may fetch: results, or the mounts of a failed step.
        var trees: [LayerChain] {
            switch self {
            case .finished(let record, _, _, _): record.result.outputs.compactMap(\.self)
            case .failed(let failure): failure.left.compactMap { $0?.chain }
            case .inputLost, .requeued, .draining, .rejected, .blocked: []
            }
        }
    }
}

/// The `StepAttempts` of one step, at its coordinator or its executor.
package final class StepStarts: Sendable {
    private let state: Mutex<(attempts: StepAttempts, writes: [MountWrite])>

    package init(count: Int = 0) { state = Mutex((StepAttempts(count: count), [])) }

    package var count: Int { state.withLock(\.attempts.count) }
    /// The writes to cache mounts of the last start on this node.
    var writes: [MountWrite] { state.withLock(\.writes) }

    package func interrupted(by cause: StepStart.Cause) { state.withLock { $0.attempts.interrupted(by: cause) } }

    var pendingCause: StepStart.Cause? { state.withLock(\.attempts.cause) }

    var runsAlone: Bool { state.withLock(\.attempts.runsAlone) }

    func next(after failure: StepAttempts.Failure) -> StepAttempts.Action {
        state.withLock { $0.attempts.next(after: failure) }
    }

    package func started(reporting cause: StepStart.Cause?) -> StepStart.Cause {
        state.withLock { $0.attempts.started(reporting: cause) }
    }

    func start(writing writes: [MountWrite]) throws -> StepStart.Cause? {
        try state.withLock { state in
            state.writes = writes
            return try state.attempts.start()
        }
    }
}

/// Holds the mounts of a failed operation until its failure is reported.
final class FailedStepMounts: Sendable {
    private let state = Mutex<(trees: [LayerChain?], action: Int?)>(([], nil))

    /// The handler through which the operation passes its mounts.
    var handler: OperationContext.FailureHandler {
        { [self] trees, action in state.withLock { $0 = (trees, action) } }
    }

    /// Attaches the mounts to the failure.
    func add(to failure: inout VertexFailure, holder: PeerID) {
        let (trees, action) = state.withLock(\.self)
        failure.left = trees.map { tree in tree.map { .init(chain: $0, holders: [.node(holder)]) } }
        failure.action = action
    }
}
