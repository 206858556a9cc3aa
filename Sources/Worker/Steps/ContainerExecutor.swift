package import Admission
package import ClusterModel
internal import Files
internal import Interfaces
internal import Isolation
internal import LLB
package import Processes
package import Snapshots
internal import Synchronization
internal import Tasks

/// Runs build steps (LLB exec ops) in containers.
///
/// On cancellation, the container is killed and cleaned up before `execute` throws `CancellationError`.
package final class ContainerExecutor: Sendable {
    package let configuration: ContainerExecutorConfiguration
    let snapshots: SnapshotStore
    let runDirectory: RunDirectory
    let cacheMounts: (any CacheMountProvider)?
    let networks: NetworkPool
    let limiter: CgroupLimiter
    let proxyBuffers: ProxyBuffers
    let sealed = SealedRuntime()
    private let steps = Atomic(0)

    /// Creates the executor and cleans up steps that a crash left behind.
    ///
    /// Without `cacheMounts`, steps cannot have any.
    package init(
        configuration: ContainerExecutorConfiguration, snapshots: SnapshotStore,
        cacheMounts: (any CacheMountProvider)? = nil
    ) throws {
        self.configuration = configuration
        self.snapshots = snapshots
        HiddenMounts.coverIfRootless()
        limiter = CgroupLimiter(configuration)
        proxyBuffers = ProxyBuffers(memoryBytes: Int(clamping: limiter.limits.machineBytes ?? 0))
        self.cacheMounts = cacheMounts
        runDirectory = try RunDirectory(path: "\(configuration.root)/run")
        networks = try NetworkPool(
            configuration.network, root: configuration.root, directory: runDirectory.runtimeState)
    }

    /// Starts to prepare the network for the first step in the background.
    package func warmUp() {
        guard networks.isNeeded(.unset), !networks.isActive else { return }
        BlockingThread.detach { [networks] in networks.warmUp() }
    }

    /// The reason and remedy if steps with the default network mode have no network; nil if no problem is known.
    package var networkProblem: String? { networks.problem }

    /// Tests whether steps get a network, and updates `networkProblem`.
    ///
    /// A result younger than `maxAge` is reused; nil reuses any result.
    package func probeNetwork(maxAge: Duration?) async {
        guard networks.isProbeDue(maxAge: maxAge) else { return }
        try? await BlockingThread.run { [networks] in networks.probe(maxAge: maxAge) }
    }

    /// The last time that a probe found the network of steps broken.
    package var networkFailedAt: ContinuousClock.Instant? { networks.failedAt }

    /// Blocks these ports for all steps that do not use the host network.
    package func block(_ ports: BlockedPorts) async throws {
        try await BlockingThread.run { [networks] in try networks.block(ports) }
    }

    /// Whether a step runs in the node's network namespace.
    package var hasHostNetworkSteps: Bool { networks.hasHostLeases }

    /// Updates the blocked ports if the host's addresses have changed.
    package func refreshBlockedPorts() async throws {
        guard networks.isActive else { return }
        try await BlockingThread.run { [networks] in try networks.refresh() }
    }

    /// Removes the executor's networks, run directory and parent cgroup; no step may be running.
    package func shutdown() {
        networks.shutdown()
        runDirectory.close()
        Cgroup(path: configuration.cgroupParent).remove()
    }

    /// The memory of the machine, or of the node's cgroup; nil if it is unknown.
    package var machineMemoryBytes: Int64? { limiter.limits.machineBytes }

    /// Returns the memory that an account's steps share with others; nil for no limit.
    package func memoryBytes(of account: Account) -> Int64? { limiter.limits.memoryBytes(of: account) }

    /// Returns the limit for a run of git on behalf of a scope, or nil if it has none; blocks its thread.
    @Sendable package func limitGit(in scope: CacheScope) -> SupervisedProgram.MemoryLimit? {
        limiter.limitGit(of: configuration.account(scope))
    }

    /// Reads the memory that steps can have now; nil if it is unknown.
    package func readMemory() -> NodeMemory? { limiter.readMemory() }

    /// Whether cgroups for steps can currently be created.
    var canCreateCgroups: Bool {
        // A rootless node can run steps without cgroups.
        guard UserNamespace.current == nil else { return true }
        let cgroup = Cgroup(path: configuration.cgroupParent + "/trial-" + nextID())
        guard StepCgroup.make(cgroup, devices: DeviceRule.ofSteps) != nil else { return false }
        cgroup.remove()
        return true
    }

    func nextID() -> String { "step-\(steps.add(1, ordering: .relaxed).newValue)" }
}
