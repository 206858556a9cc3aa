package import ClusterModel
internal import Files
internal import Glibc
package import Interfaces
internal import Isolation
package import LLB
internal import Processes
package import Snapshots
internal import Synchronization
internal import Tasks

/// Runs build steps (LLB exec ops) in containers.
///
/// On cancellation, the container is killed and cleaned up before `execute` throws `CancellationError`.
package final class ContainerExecutor: Sendable {
    /// The maximum size of a secret, as in BuildKit.
    static let secretBytesMax = 500 << 10
    private static let defaultHostname = "buildkitsandbox"

    let configuration: ContainerExecutorConfiguration
    let snapshots: SnapshotStore
    let runDirectory: RunDirectory
    let caches: CacheMounts
    let networks: NetworkPool
    let limiter: CgroupLimiter
    private let steps = Atomic(0)
    private let sealed = SealedRuntime()

    /// Creates the executor and cleans up steps that a crash left behind.
    package init(configuration: ContainerExecutorConfiguration, snapshots: SnapshotStore) throws {
        self.configuration = configuration
        self.snapshots = snapshots
        HiddenMounts.coverIfRootless()
        limiter = CgroupLimiter(configuration)
        caches = try CacheMounts(root: "\(configuration.root)/cache-mounts")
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
    package func execute(
        _ op: Pb_ExecOp, platform: Pb_Platform?, resources: Pb_LinuxResources?, inputs: [LayerChain],
        context: OperationContext, share: StepResourceOptions = StepResourceOptions()
    ) async throws -> [LayerChain?] {
        try Task.checkCancellation()
        try op.check(entitlements: context.entitlements)
        try Emulation.check(platform)
        let request = try await resolveRequest(op, resources: resources, inputs: inputs, context: context, share: share)
        defer { releaseCaches(of: request) }
        let cancellation = try CancellationSignal()
        let (connections, accepted) = AsyncStream<(agentID: String, socket: FileDescriptor)>.makeStream()
        return try await withTaskCancellationHandler {
            async let serving: Void = serve(connections, context.session)
            let result: Result<[LayerChain?], any Error>
            do {
                result = .success(
                    try await BlockingThread.run { [self] in
                        try OperationError.ofOperation {
                            try run(request, cancellation) { accepted.yield((agentID: $0, socket: $1)) }
                        }
                    })
            } catch {
                result = .failure(error)
                if error is OperationError, let failureHint = Emulation.failureHint(for: platform) {
                    context.log(2, Array(failureHint.utf8))
                }
            }
            accepted.finish()
            await serving
            return try result.get()
        } onCancel: {
            cancellation.raise()
        }
    }

    private func serve(
        _ connections: AsyncStream<(agentID: String, socket: FileDescriptor)>, _ session: (any StepSession)?
    ) async {
        guard let session else { return }
        await SSHForwarder.serve(connections, session: session)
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
        /// The leases by position in `mounts`; several mounts may share one.
        var caches: [Int: CacheMounts.Lease] = [:]
        /// One entry for each distinct cache mount.
        var heldCaches: [HeldCache] = []
        var devices = CDIContainerEdits()
        var context: OperationContext
        var share = StepResourceOptions()
    }

    func resolveRequest(
        _ written: Pb_ExecOp, resources: Pb_LinuxResources?, inputs: [LayerChain], context: OperationContext,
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
        try await acquireCaches(&request)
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
        _ request: Request, _ cancellation: CancellationSignal, accepted: (String, FileDescriptor) -> Void
    ) throws -> [LayerChain?] {
        // Look the runtime up for each step: it may be installed or replaced while the node runs.
        let runtime = try ContainerRuntime(configured: configuration.runtimePath)
        let id = nextID()
        let meta = request.op.meta
        let cgroup = makeCgroupPath(of: id, below: meta.cgroupParent)
        let bundle = try runDirectory.makeBundle(id, cgroup: cgroup)
        var cleanup = StepCleanup(runDirectory: runDirectory, bundle: bundle, cgroup: cgroup)
        defer { cleanup.end() }
        let mounts = StepMounts(snapshots: snapshots, inputs: request.inputs, bundle: bundle)
        defer { mounts.release() }
        // Creating the cgroup is a third of the setup time and independent of the rest, so it runs in parallel.
        let placement = BlockingThread.begin { [self] in makeCgroup(request, runtime, cgroup) }
        cleanup.placement = placement
        cleanup.isNested = nest(request, runtime, cgroup)
        let network = networks.acquire(request.op.network, isPrivileged: request.op.security == .insecure)
        cleanup.network = network
        let root = try mountAll(request, mounts, bundle: bundle)
        var specification = try makeSpec(request, root, mounts, cgroup: cleanup.isNested ? cgroup.inner : cgroup)
        let connection = try network.connection()
        specification.network = connection
        let container = try write(
            specification, bundle: bundle, id: id, runtime: runtime, cgroup: cgroup, placement: placement.wait())
        var log = StepLog(request.context.log)
        let monitor = ResourceMonitor(limit(request, mounts, &cleanup, timeout: configuration.limits.timeout))
        let outcome = try container.run(
            log: &log, monitor: monitor, cancellation: cancellation, sockets: mounts.sockets, accepted: accepted)
        log.finish()
        if case .exited(let code) = outcome { try checkLimits(request, container, monitor, code: code) }
        // Clean up in parallel with the commit.
        cleanup.begin()
        switch outcome {
        case .cancelled: throw CancellationError()
        case .needsRoot(let reason): throw OperationError.needsRoot(reason)
        case .notStarted(let reason): throw OperationError.notStarted(arguments: meta.args, reason: reason)
        case .exited(let code):
            guard meta.accepts(exitCode: code) else {
                if let failureHint = networks.failureHint(connection) {
                    request.context.log(2, Array(failureHint.utf8))
                }
                request.context.onFailure?(mounts.commitPartialResults(by: request.op.mounts), nil)
                throw failure(meta.args, code)
            }
        }
        return try mounts.commit()
    }

    /// Writes the OCI bundle and returns a run that is ready to start.
    func write(
        _ specification: OCIRuntimeSpec, bundle: String, id: String, runtime: ContainerRuntime,
        cgroup: Cgroup, placement: StepCgroup?
    ) throws -> ContainerRun {
        try prepareRootless(specification, runtime, cgroup)
        try NetworkFiles.writeResolver(into: bundle, specification.network, dns: configuration.network.dns)
        try RunDirectory.write(specification.encoded, to: "\(bundle)/config.json")
        return ContainerRun(
            runtime: runtime, sealedRuntime: sealed.copy(of: runtime), stateDirectory: runDirectory.runtimeState,
            bundle: bundle, id: id, cgroup: cgroup, placement: placement,
            hiddenMounts: try HiddenMounts.paths(
                keeping: [specification.rootPath] + specification.mounts.map(\.source)),
            sharesPIDNamespace: specification.sharesPIDNamespace)
    }

    func makeCgroupPath(of id: String, below parent: String) -> Cgroup {
        let parts = StepMounts.components(parent).filter { $0 != ".." }
        return Cgroup(
            path: (parts.isEmpty ? configuration.cgroupParent : "/" + parts.joined(separator: "/")) + "/\(id)")
    }

    /// Creates the step's cgroup, or returns nil if the runtime must, as for steps with resource limits or devices.
    func makeCgroup(_ request: Request, _ runtime: ContainerRuntime, _ cgroup: Cgroup) -> StepCgroup? {
        guard managesCgroup(request, runtime) else { return nil }
        guard UserNamespace.current == nil else { return DelegatedCgroup.create(cgroup) }
        return StepCgroup.make(cgroup, devices: request.op.security == .insecure ? nil : DeviceRule.ofSteps)
    }

    func nextID() -> String { "step-\(steps.add(1, ordering: .relaxed).newValue)" }

    /// Prepares all mounts of a container and returns its root file system.
    func mountAll(_ request: Request, _ mounts: StepMounts, bundle: String) throws -> RootedTree {
        let root = try mounts.mountRoot(request.root)
        try NetworkFiles.write(
            into: bundle, hostname: hostname(request.op.meta), extraHosts: request.op.meta.extraHosts)
        for file in NetworkFiles.all { mounts.addFile("\(bundle)/\(file.name)", at: file.destination) }
        try mounts.add(request.mounts, caches: request.caches, secrets: request.secrets)
        for mount in request.devices.mounts { mounts.addDevice(mount) }
        return root
    }

    private func hostname(_ meta: Pb_Meta) -> String { meta.hostname.isEmpty ? Self.defaultHostname : meta.hostname }

    /// Returns the runtime spec after `mountAll`; the caller sets the network.
    func makeSpec(
        _ request: Request, _ root: RootedTree, _ mounts: StepMounts, cgroup: Cgroup
    ) throws -> OCIRuntimeSpec {
        let meta = request.op.meta
        let (user, directory) = try resolveUserAndDirectory(meta, in: root, mounts)
        try mounts.makeStubs(removesParents: meta.removeMountStubsRecursive)
        let specification = OCIRuntimeSpec(
            rootPath: root.path, isRootReadOnly: request.root.readonly, arguments: meta.args,
            environment: StepEnvironment.variables(meta, secrets: request.environmentSecrets, user: user),
            directory: directory, user: user, hostname: hostname(meta), mounts: mounts.mounts, ulimits: meta.ulimit,
            resources: request.resources, cgroup: cgroup.path,
            isInsecure: request.op.security == .insecure, forbidsNewPrivileges: configuration.forbidsNewPrivileges,
            sharesPIDNamespace: configuration.sharesPIDNamespace)
        return try request.devices.applied(to: specification)
    }

    /// Resolves a process's user, and creates its working directory if it is missing.
    func resolveUserAndDirectory(
        _ meta: Pb_Meta, in root: RootedTree, _ mounts: StepMounts
    ) throws -> (user: StepUser, directory: String) {
        let accounts = try UserDatabase(of: root)
        let user: StepUser
        do throws(OperationError) { user = try StepUser.resolve(meta.user, accounts: accounts) } catch {
            throw OperationError.notStarted(arguments: meta.args, reason: error.description)
        }
        let directory = meta.cwd.isEmpty ? "/" : meta.cwd
        if let owner = mounts.owner(of: directory) {
            try owner.tree.makeDirectories(owner.path, mode: 0o755, owner: (user.uid, user.gid))
        }
        return (user, directory)
    }

    /// A failed step is reported as "disk full" if fewer bytes than this are free.
    ///
    /// The threshold is above zero, because many programs delete a file that they could not finish.
    private static let fullDiskBytes: Int64 = 16 << 20

    private func failure(_ arguments: [String], _ code: Int32) -> OperationError {
        guard let free = FileSystem.space(at: configuration.root)?.free, free < Self.fullDiskBytes else {
            return .exit(arguments: arguments, code: code)
        }
        return .diskFull(arguments: arguments, code: code, path: configuration.root, bytesFree: free)
    }
}
