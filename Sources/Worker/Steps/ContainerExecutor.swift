package import Admission
package import ClusterModel
internal import Files
package import Interfaces
internal import Isolation
package import LLB
package import Processes
package import Snapshots
internal import Synchronization
internal import Tasks

/// Runs build steps (LLB exec ops) in containers.
///
/// On cancellation, the container is killed and cleaned up before `execute` throws `CancellationError`.
package final class ContainerExecutor: Sendable {
    /// The maximum size of a secret, as in BuildKit.
    static let secretBytesMax = 500 << 10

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

    /// Runs a step and commits its outputs; the results are indexed by output, with nil for gaps.
    ///
    /// - Throws: `OperationError`; `CacheMountError` or the error of `OperationContext.willStart` if it has not started.
    package func execute(
        _ op: Pb_ExecOp, platform: Pb_Platform?, resources: Pb_LinuxResources?, inputs: [LayerChain],
        context: OperationContext, share: StepResourceOptions = StepResourceOptions()
    ) async throws -> [LayerChain?] {
        try Task.checkCancellation()
        try op.check(entitlements: context.entitlements)
        try Emulation.check(platform)
        let request = try await resolveRequest(
            op, platform: platform, resources: resources, inputs: inputs, context: context, share: share)
        let outputs: [LayerChain?]
        do {
            try context.willStart(request.cacheLease.writes, request.cacheLease.branches)
            do { outputs = try await execute(request, platform: platform) } catch {
                request.cacheLease.abort(error)
                throw error
            }
        } catch {
            await request.cacheLease.release()
            throw error
        }
        guard !request.caches.isEmpty else { return outputs }
        // Garbage collection may run while the release waits for other nodes.
        let layers = outputs.flatMap { $0?.layers.map(\.id) ?? [] }
        let isPinned = (try? snapshots.pin(layers)) != nil
        defer { if isPinned { snapshots.unpin(layers) } }
        await request.cacheLease.release()
        return outputs
    }

    private func execute(_ request: Request, platform: Pb_Platform?) async throws -> [LayerChain?] {
        let (op, context) = (request.op, request.context)
        let cancellation = try CancellationSignal()
        let agents = SSHForwarder()
        return try await withTaskCancellationHandler {
            try await withThrowingTaskGroup(of: Void.self, returning: [LayerChain?].self) { group in
                group.addTask { await agents.serve(context.session) }
                defer { agents.finish() }
                do {
                    let (outputs, capture) = try await BlockingThread.run { [self] in
                        try OperationError.ofOperation {
                            try BundledEmulators.providing(platform) { try run(request, cancellation, agents) }
                        }
                    }
                    if let capture, op.proxyNetwork != .off { await context.session?.record(capture) }
                    return outputs
                } catch let error as OperationError {
                    if let hint = Emulation.failureHint(for: platform) { context.log(2, Array(hint.utf8)) }
                    throw error
                }
            }
        } onCancel: {
            cancellation.raise()
        }
    }

    /// Checks that this node has a step's devices, before the step's inputs are fetched.
    ///
    /// `required` lists the devices of its placement constraints.
    ///
    /// - Throws: `OperationError.deviceMissing` if another node should be tried.
    package func checkDevices(
        of op: Pb_ExecOp, entitlements: Set<Entitlement>, required: [String]
    ) throws(OperationError) {
        guard !op.cdiDevices.isEmpty else { return }
        _ = try configuration.devices.catalog().edits(
            for: op.cdiDevices, entitlements: entitlements, required: required)
    }

    /// Returns the container edits for the devices that a step requests.
    private func devices(of op: Pb_ExecOp, _ context: OperationContext) throws(OperationError) -> CDIContainerEdits {
        guard !op.cdiDevices.isEmpty else { return CDIContainerEdits() }
        let catalog = configuration.devices.catalog { context.log(2, Array("warning: \($0)\n".utf8)) }
        return try catalog.edits(for: op.cdiDevices, entitlements: context.entitlements)
    }

    /// A step with its resolved secrets, devices and cache mounts.
    struct Request: Sendable {
        var op: Pb_ExecOp
        var root: Pb_Mount
        /// All other mounts, parents first.
        var mounts: [Pb_Mount]
        var resources: Pb_LinuxResources?
        var inputs: [LayerChain]
        var secrets: StepMounts.Secrets = [:]
        var environmentSecrets: [(name: String, value: String)] = []
        /// The directories of cache mounts by position in `mounts`; several mounts may share one.
        var caches: [Int: String] = [:]
        var cacheLease = CacheMountLease()
        var devices = CDIContainerEdits()
        var context: OperationContext
        var share = StepResourceOptions()

        /// Whether a later step may get the same network namespace.
        ///
        /// An insecure step can reconfigure it. Through a cache mount, a step can pass a socket to another step, which
        /// could then read the later step's traffic; only the root scope is trusted not to.
        var leavesNetworkReusable: Bool {
            op.security != .insecure && (context.scope == .root || !mounts.contains { $0.mountType == .cache })
        }
    }

    func resolveRequest(
        _ written: Pb_ExecOp, platform: Pb_Platform? = nil, resources: Pb_LinuxResources?, inputs: [LayerChain],
        context: OperationContext,
        share: StepResourceOptions = StepResourceOptions()
    ) async throws -> Request {
        let op = written.withAbsoluteMounts
        guard let root = op.mounts.first(where: { StepMounts.components($0.dest).isEmpty && $0.mountType == .bind })
        else { throw OperationError.invalid("an exec op needs a mount with destination /") }
        // SSH mounts without a destination get a default one later, so keep them.
        let others = op.mounts.filter { !StepMounts.components($0.dest).isEmpty || $0.mountType == .ssh }
        let sorted = others.enumerated().sorted {
            let depths = (StepMounts.components($0.element.dest).count, StepMounts.components($1.element.dest).count)
            return depths.0 != depths.1 ? depths.0 < depths.1 : $0.offset < $1.offset
        }.map(\.element)
        var request = Request(
            op: op, root: root, mounts: sorted, resources: resources, inputs: inputs,
            devices: try devices(of: op, context), context: context, share: share)
        for mount in sorted where mount.mountType == .secret {
            let option = mount.secretOpt
            if let content = try await secret(option.id, optional: option.optional, context) {
                request.secrets[option.id] = content
            }
        }
        request.environmentSecrets = try await variables(of: op.secretenv, context)
        request.mounts = try await withoutMissingAgents(sorted, context)
        try await acquireCaches(&request, platform: platform)
        return request
    }

    /// Fetches the client's secrets that become environment variables.
    func variables(
        of secrets: [Pb_SecretEnv], _ context: OperationContext
    ) async throws -> [(name: String, value: String)] {
        var variables: [(name: String, value: String)] = []
        for variable in secrets {
            let content = try await secret(variable.id, optional: variable.optional, context)
            variables.append((variable.name, String(decoding: content ?? [], as: UTF8.self)))
        }
        return variables
    }

    private func secret(_ id: String, optional: Bool, _ context: OperationContext) async throws -> [UInt8]? {
        guard let content = try await context.session?.secret(id) else {
            guard optional else { throw OperationError.secretNotFound(id: id) }
            return nil
        }
        guard content.count <= Self.secretBytesMax else {
            throw OperationError.invalid("secret \(id) is larger than \(Self.secretBytesMax) bytes")
        }
        return content
    }

    private func withoutMissingAgents(_ mounts: [Pb_Mount], _ context: OperationContext) async throws -> [Pb_Mount] {
        var kept: [Pb_Mount] = []
        for mount in mounts {
            if mount.mountType == .ssh {
                let exists = try await context.session?.hasSSHAgent(mount.sshopt.agentID) ?? false
                if !exists, !mount.sshopt.optional {
                    throw OperationError.sshAgentNotFound(id: mount.sshopt.agentID)
                }
                if !exists { continue }
            }
            kept.append(mount)
        }
        return kept
    }

    /// Blocks its thread.
    private func run(
        _ request: Request, _ cancellation: CancellationSignal, _ agents: SSHForwarder
    ) throws -> (outputs: [LayerChain?], capture: ProxyCapture?) {
        // Look the runtime up for each step: it may be installed or replaced while the node runs.
        let runtime = try ContainerRuntime(configured: configuration.runtimePath)
        let meta = request.op.meta
        let container = try StepContainer(request, executor: self)
        defer { container.release() }
        let mounts = container.mounts
        let (run, specification) = try container.prepareRun(runtime)
        // The self-test belongs to no build, and must pass so that steps with `--network=none` can run.
        if case .none(let reason?) = specification.network, request.context.build != nil {
            throw OperationError.noNetwork(reason)
        }
        let started: ContinuousClock.Instant = .now
        try warnOfRestoredGitIndexes(request)
        let monitor = ResourceMonitor(container.limit(timeout: configuration.limits.timeout))
        let code = try run.run(
            meta.args, log: request.context.log, monitor: monitor, cancellation: cancellation, sockets: mounts.sockets,
            agents: agents)
        try checkLimits(request, run, monitor, code: code)
        let capture = try container.finishEgress()
        let hasFailed = !meta.accepts(exitCode: code)
        // `wget -O- URL | sh` succeeds without a network, and its result would be cached.
        if !hasFailed, container.hasUnansweredTraffic, let reason = networks.outage(since: started) {
            throw OperationError.noNetwork(reason)
        }
        container.beginCleanup()
        // A shell may ignore a failed write, and the step would then be cached with incomplete files.
        let wasFull = monitor.freeSpace.wasFull(hasFailed: hasFailed)
        if hasFailed {
            if let hint = networks.failureHint(specification.network) { request.context.log(2, Array(hint.utf8)) }
            request.context.onFailure?(mounts.commitPartialResults(by: request.op.mounts), nil)
        }
        if wasFull {
            throw OperationError.diskFull(
                arguments: meta.args, code: hasFailed ? code : nil, path: configuration.root,
                bytesFree: monitor.freeSpace.lowestBytes)
        }
        if hasFailed { throw OperationError.exit(arguments: meta.args, code: code) }
        return (try mounts.commit(), capture)
    }

    /// The most work trees that a step is warned of; a package cache may have hundreds.
    private static let gitWarningsMax = 3

    /// Git's plumbing commands take a file with a new inode or ctime for modified, also after buildkitd's `--cache-from`.
    private func warnOfRestoredGitIndexes(_ request: Request) throws {
        func names(_ path: String) -> [Substring] { path.split(separator: "/").filter { $0 != "." } }
        var lines: [String] = []
        for mount in request.op.mounts
        where mount.mountType == .bind && request.inputs.indices.contains(Int(mount.input)) {
            let source = names(mount.selector)
            for tree in try snapshots.restoredGitWorkTrees(in: request.inputs[Int(mount.input)]).map(names)
            where tree.starts(with: source) && lines.count < Self.gitWarningsMax {
                let path = (names(mount.dest) + tree.dropFirst(source.count)).joined(separator: "/")
                lines.append(
                    "peerbuild: /\(path) was restored from a cache or another node, so `git diff-index` and "
                        + "`git apply --index` see its files as modified; "
                        + (mount.readonly ? "add `rw` to its mount, and " : "")
                        + "run `git update-index -q --refresh` before them\n")
            }
        }
        if !lines.isEmpty { request.context.log(2, Array(lines.joined().utf8)) }
    }

    /// Reports what a step used, after its container has exited.
    ///
    /// - Throws: `OperationError.limitExceeded`. What the step wrote is then discarded, even for a debugger.
    private func checkLimits(
        _ request: Request, _ container: ContainerRun, _ monitor: ResourceMonitor, code: Int32
    ) throws(OperationError) {
        let hasFailed = !request.op.meta.accepts(exitCode: code)
        monitor.finish(code: code, hasFailed: hasFailed)
        request.share.reportUsage(monitor.usage, monitor.memory.kill)
        // The kernel may have killed the runtime instead of the container.
        if monitor.violation != nil || monitor.memory.kill != nil { container.cleanUp() }
        guard let violation = monitor.violation else { return }
        for path in monitor.overfilledCacheMounts { request.cacheLease.discard(path) }
        throw .limitExceeded(
            violation, arguments: request.op.meta.args, code: hasFailed ? code : ResourceMonitor.killedCode)
    }

    func nextID() -> String { "step-\(steps.add(1, ordering: .relaxed).newValue)" }
}
