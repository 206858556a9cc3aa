package import CacheMap
package import Cluster
package import ClusterModel
package import Interfaces
package import LLB
internal import OCI
package import Scheduler
package import Solver
internal import Synchronization

/// One vertex to run on this node, for whoever asked.
package struct StepRequest: Sendable {
    /// What the home node finds the step's clients by.
    var requester: Requester
    /// The first build that requested the step, with the highest priority of all builds that share it.
    package var build: BuildIdentity
    package var coordinator: PeerID
    package var operation: Pb_Op
    var resources: Pb_LinuxResources?
    package var name: String
    package var key: CacheKey
    var aliases: [CacheKey]
    package var inputs: [Assignment.Input]
    var session: (any StepSession)?
    /// Tells whether the peer that asked was lost, or the build has moved to another home.
    package var link: RequesterConnection?
    /// Run even if a record exists: for `--no-cache`, or because the records cannot be used.
    package var ignoresCache: Bool
    /// Whether the user asked for that (`--no-cache`): the result then invalidates all older ones.
    package var refreshes = false
    /// The lowest generation that the result may have (`Invalidation`).
    package var generation: Int64 = 0
    /// As in `Assignment`.
    package var lineage = Lineage()
    package var reads = Lineage()
    /// For a step that ignores the cache: its key within its build, under which later homes of the build find the run.
    package var keyInBuild: CacheKey?
    /// While `key` is such a key: the key that all builds know, which gets the result too.
    var commonKey: CacheKey?
    /// As in `OperationContext`.
    package var resetMounts: Set<String> = []
    var priority: Slots.Priority
    /// The times that its home expects; nil when that has not said.
    package var estimate: DurationEstimate?
    /// What later vertices of the segment read and that exists already: it may come while this one runs.
    var prefetch: [SnapshotSelection] = []
    /// Where what a failure leaves behind is kept; nil when no client will look into it.
    var failedMounts: FailedStepMounts?
    /// Nodes that the step must not be given back for while it waits for a slot; nil when it has to stay here.
    package var excludedNodes: [PeerID]?
    /// The requirements by which the coordinator chose this node.
    package var constraints = PlacementConstraints()

    package init(
        requester: Requester, build: BuildIdentity, coordinator: PeerID, operation: Pb_Op, resources: Pb_LinuxResources?, name: String,
        key: CacheKey, aliases: [CacheKey], inputs: [Assignment.Input],
        session: (any StepSession)?, ignoresCache: Bool, priority: Slots.Priority, prefetch: [SnapshotSelection] = [],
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
        self.priority = priority
        self.prefetch = prefetch
        failedMounts = isDebuggable ? FailedStepMounts() : nil
    }

    /// What goes on, as it happens.
    package struct Observer: Sendable {
        /// The step itself begins: its claim was granted and its inputs are here.
        var started: @Sendable () -> Void
        var log: @Sendable (_ stream: Int, _ bytes: [UInt8]) -> Void
        var progress: OperationContext.Progress

        package init(
            started: @escaping @Sendable () -> Void,
            log: @escaping @Sendable (_ stream: Int, _ bytes: [UInt8]) -> Void,
            progress: @escaping OperationContext.Progress
        ) {
            self.started = started
            self.log = log
            self.progress = progress
        }

        /// Tells the coordinators that the step's process starts on `node` (`StepAttempt`).
        func beginAttempt(on node: PeerID, named name: String) {
            progress(ProgressStatus(name, action: StepAttempt.statusName, current: Int64(bitPattern: node.rawValue)))
        }
    }

    /// How an execution ended.
    package enum Outcome: Sendable {
        /// `merged`: somebody else had run it meanwhile; nothing ran here.
        case finished(FoundRecord, merged: Bool, moved: TransferredBytes, seconds: Double)
        case failed(VertexFailure)
        case inputLost(Int)
        /// It waited for a slot and has not begun; that node has a free one. A node that drains names itself.
        case requeued(for: PeerID)
        /// The node does not satisfy the constraints, or lost its step network during the run; it has these capabilities.
        case rejected(NodeCapabilities)

        /// What its home node may come for: results, and what a failure left behind.
        var trees: [LayerChain] {
            switch self {
            case .finished(let record, _, _, _): record.result.outputs.compactMap(\.self)
            case .failed(let failure): failure.left.compactMap { $0?.chain }
            case .inputLost, .requeued, .rejected: []
            }
        }
    }
}

/// What a failed operation left behind on this node, until its failure is told.
final class FailedStepMounts: Sendable {
    private let state = Mutex<(trees: [LayerChain?], action: Int?)>(([], nil))

    /// Takes it from the operation.
    var handler: OperationContext.FailureHandler {
        { [self] trees, action in state.withLock { $0 = (trees, action) } }
    }

    /// Adds it to the failure that it belongs to.
    func add(to failure: inout VertexFailure, holder: PeerID) {
        let (trees, action) = state.withLock(\.self)
        failure.left = trees.map { tree in tree.map { .init(chain: $0, holders: [holder]) } }
        failure.action = action
    }
}
