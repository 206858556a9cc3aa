package import ClusterCache
package import ClusterModel
package import Interfaces
internal import OCI
package import Scheduler
package import Solver
package import Tasks
package import Worker

/// The part of running a step that touches the machine: `WorkerStepRunner`, or a simulated machine.
///
/// `Executor` decides whether and when a step runs, and calls this to do the work.
package protocol StepRunner: Sendable {
    /// The description of this node, without its load and condition.
    var node: NodeInfo { get }
    /// The condition of the container runtime and the disk; never `draining`.
    var condition: NodeCondition { get }
    /// The measured speed of one CPU, in a unit that all nodes share.
    var cpuSpeed: Double { get }
    /// The number of CPUs that steps can use.
    var cpuCount: Int { get }

    /// Returns the measured rate of pulls from a peer, in bytes per second; nil before the first large one.
    func linkRate(from peer: PeerID) -> Double?
    /// Detects capabilities again if the constraints depend on them.
    func refreshCapabilities(for constraints: PlacementConstraints)
    /// Lowers a build's priority and step timeout to what this node allows its cache scope.
    func restrict(_ build: inout BuildIdentity)
    /// Returns the share of the disk that a cache scope's work is charged to; nil if the disk is simulated.
    func diskAccount(of scope: CacheScope) -> (any DiskAccount)?
    /// Prepares for an exec step while its claim is pending.
    func warmUp()
    /// Starts fetching snapshots that later steps will read, at the cost of a cache scope.
    func prefetch(_ snapshots: [SnapshotSelection], in scope: CacheScope)
    /// Fetches the inputs of a step that is queued on another node; cancellation stops the transfer.
    func prefetchNow(_ snapshots: [SnapshotSelection]) async throws

    /// Checks the step's constraints, then calls `attempt`, and again after a full disk or damaged data.
    ///
    /// Every error other than cancellation becomes an outcome that names its cause.
    func supervise(
        _ step: StepRun, _ observer: StepRequest.Observer, attempt: () async throws -> StepRequest.Outcome
    ) async throws -> StepRequest.Outcome
    /// Fetches and pins the step's inputs; returns the index of an input that no node delivers, if any.
    func fetchInputs(
        of step: inout StepRun, in pins: LayerPins, _ observer: StepRequest.Observer
    ) async throws -> Int?
    /// Waits until GC has freed enough disk space for a step.
    func waitForDiskSpace(_ progress: @escaping OperationContext.Progress) async throws
    /// Runs the operation on inputs that are on this node, and returns its outputs.
    func run(
        _ step: StepRun, _ observer: StepRequest.Observer, _ share: StepResourceOptions
    ) async throws -> [LayerChain?]
}

extension StepRunner {
    package func diskAccount(of scope: CacheScope) -> (any DiskAccount)? { nil }
}
