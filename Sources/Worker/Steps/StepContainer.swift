internal import Admission
internal import ClusterModel
internal import Files
internal import Interfaces
internal import Isolation
internal import LLB
internal import Tasks

/// The bundle, mounts, cgroup and network of the container of a step or of the gateway.
///
/// The methods block their thread. `release` must always be called once.
final class StepContainer {
    private static let defaultHostname = "buildkitsandbox"

    let id: String
    let mounts: StepMounts
    /// A gateway container completes it when its first process starts.
    var request: ContainerExecutor.Request

    private let executor: ContainerExecutor
    private let bundle: String
    /// What the container has written, until it is released.
    private let charged = DiskWrite(chargedTo: .current)
    private let cgroup: Cgroup
    private let account: Account
    /// Yields nil if the runtime creates the cgroup, as for steps with resource limits or devices.
    private var placement: BlockingThread.Pending<StepCgroup?>?
    /// Whether `cgroup` was created as the parent of the runtime's cgroup.
    private var isNested = false
    private var network: NetworkPool.Lease?
    private var egress: StepEgress?
    private var cleanup: BlockingThread.Pending<Void>?

    init(_ request: ContainerExecutor.Request, executor: ContainerExecutor) throws {
        self.request = request
        self.executor = executor
        id = executor.nextID()
        account = executor.configuration.account(request.context.scope)
        let parts = StepMounts.components(request.op.meta.cgroupParent).filter { $0 != ".." }
        let parent = parts.isEmpty ? executor.limiter.parent(of: account).path : "/" + parts.joined(separator: "/")
        cgroup = Cgroup(path: parent + "/" + id)
        bundle = try executor.runDirectory.makeBundle(id, cgroup: cgroup)
        mounts = StepMounts(
            snapshots: executor.snapshots, inputs: request.inputs, bundle: bundle,
            isInsecure: request.op.security == .insecure,
            isScanner: request.op.meta.env.contains { $0.hasPrefix("BUILDKIT_SCAN_SOURCE=") })
    }

    private var hostname: String { request.op.meta.hostname.isEmpty ? Self.defaultHostname : request.op.meta.hostname }
    private var isInsecure: Bool { request.op.security == .insecure }

    /// Returns the root file system; the first call prepares all mounts.
    @discardableResult
    func mountAll() throws -> RootedTree {
        if let root = mounts.root { return root }
        let root = try mounts.mountRoot(request.root)
        try RunDirectory.write(Array(try hosts().utf8), to: "\(bundle)/hosts", mode: 0o644)
        // The contents depend on the step's network, which may not be ready yet.
        try RunDirectory.write([], to: "\(bundle)/resolv.conf", mode: 0o644)
        for name in ["hosts", "resolv.conf"] { mounts.addFile("\(bundle)/\(name)", at: "/etc/\(name)") }
        try mounts.add(request.mounts, caches: request.caches, secrets: request.secrets)
        for mount in request.devices.mounts { mounts.addDevice(mount) }
        return root
    }

    /// Returns the contents of `/etc/hosts`.
    private func hosts() throws -> String {
        var hosts = "127.0.0.1\tlocalhost \(hostname)\n::1\tlocalhost ip6-localhost ip6-loopback\n"
        for host in request.op.meta.extraHosts {
            guard !host.host.contains(where: \.isNewline), !host.ip.contains(where: \.isNewline) else {
                throw OperationError.invalid("the extra host \"\(host.host)\" has a line break")
            }
            hosts += "\(host.ip)\t\(host.host)\n"
        }
        return hosts
    }

    /// Prepares the cgroup, network, mounts and OCI bundle, and returns a run that is ready to start.
    func prepareRun(
        _ runtime: ContainerRuntime, isGateway: Bool = false, hasTerminal: Bool = false
    ) throws -> (run: ContainerRun, specification: OCIRuntimeSpec) {
        let (configuration, meta) = (executor.configuration, request.op.meta)
        if account.isUntrusted { try meta.checkUntrustedLimits() }
        // Release the network of an earlier start that failed.
        _ = try finishEgress()
        network?.end()
        beginCgroup(runtime)
        let lease = executor.networks.acquire(
            request.op.network, in: request.context.scope, isReusable: request.leavesNetworkReusable)
        network = lease
        let root = try mountAll()
        let process = try resolveProcess(meta, secrets: request.environmentSecrets)
        let isInScope = !request.context.scope.isRoot
        var resolved = try mounts.resolved(isGateway: isGateway, isInScope: isInScope)
        let nested = NestedMounts(takingFrom: &resolved, caches: isInScope ? mounts.cachePositions : [], bundle: bundle)
        try mounts.makeStubs(removesParents: meta.removeMountStubsRecursive)
        var specification = OCIRuntimeSpec(
            rootPath: root.path, isRootReadOnly: request.root.readonly, process: process, hostname: hostname,
            mounts: resolved, ulimits: meta.ulimit, resources: request.resources,
            cgroup: (isNested ? cgroup.inner : cgroup).path, isInsecure: isInsecure,
            forbidsNewPrivileges: configuration.forbidsNewPrivileges,
            sharesPIDNamespace: configuration.sharesPIDNamespace, hasTerminal: hasTerminal)
        if account.isUntrusted { specification.seccomp = .untrusted }
        try request.devices.apply(to: &specification)
        specification.network = try lease.connection()
        var resolver = ResolvConf.ofHost.overridden(by: configuration.network.dns)
        egress = try StepEgress(request, upstream: specification.network, resolver: resolver, executor: executor)
        if let egress {
            resolver = egress.resolvConf(replacing: resolver)
            specification.network = .confined(egress.namespace)
            specification.mounts += try egress.addTrust(to: root, bundle: bundle)
            specification.process.environment = egress.variables(specification.process.environment)
        }
        let placement = self.placement?.wait()
        // crun 0.17, as in Ubuntu 22.04, refuses limits for a cgroup that it does not manage.
        if placement != nil { specification.cgroup = nil }
        try executor.prepareRootless(specification, runtime, cgroup)
        // The router's forwarders replace the servers that a step cannot reach.
        if case .own(_, let router) = specification.network {
            resolver = ResolvConf(try resolver.replacingLocalServers(router.nameServer))
        }
        try RunDirectory.write(Array(resolver.text.utf8), to: "\(bundle)/resolv.conf", mode: 0o644)
        try RunDirectory.write(specification.encoded, to: "\(bundle)/config.json")
        let run = ContainerRun(
            runtime: runtime, sealedRuntime: executor.sealed.copy(of: runtime),
            stateDirectory: executor.runDirectory.runtimeState, bundle: bundle, id: id, cgroup: cgroup,
            placement: placement,
            hiddenMounts: try HiddenMounts.paths(
                keeping: [root.path] + (mounts.mounts + specification.mounts).map(\.source),
                nodeRoot: nested.isEmpty ? nil : configuration.root),
            nestedMounts: nested,
            sharesPIDNamespace: specification.sharesPIDNamespace, failedRootCalls: request.context.failedRootCalls)
        return (run, specification)
    }

    /// Starts to create the cgroup, which is a third of the setup time and independent of the rest.
    private func beginCgroup(_ runtime: ContainerRuntime) {
        let isRootless = UserNamespace.current != nil
        let isManagedByNode =
            isRootless || (runtime.supportsExternalCgroups && request.resources == nil && request.devices.nodes.isEmpty)
        let rules = isInsecure ? nil : DeviceRule.ofSteps
        placement = BlockingThread.begin { [cgroup] () -> StepCgroup? in
            guard isManagedByNode else { return nil }
            return isRootless ? DelegatedCgroup.create(cgroup) : StepCgroup.make(cgroup, devices: rules)
        }
        // The runtime removes a cgroup that it created; in a parent, the counters outlive the step.
        isNested = !isManagedByNode && StepCgroup.make(cgroup, devices: nil) != nil
    }

    /// Resolves a process's user and variables, and creates its working directory if it is missing.
    func resolveProcess(_ meta: Pb_Meta, secrets: [(name: String, value: String)]) throws -> OCIRuntimeSpec.Process {
        let accounts = try UserDatabase(of: try mountAll())
        let user: StepUser
        do throws(OperationError) { user = try StepUser.resolve(meta.user, accounts: accounts) } catch {
            throw OperationError.notStarted(arguments: meta.args, reason: error.description)
        }
        let directory = meta.cwd.isEmpty ? "/" : meta.cwd
        if let owner = mounts.owner(of: directory) {
            try owner.tree.makeDirectories(owner.path, mode: 0o755, owner: (user.uid, user.gid))
        }
        let environment = StepEnvironment.variables(meta, secrets: secrets, user: user)
        return OCIRuntimeSpec.Process(
            arguments: meta.args, environment: egress?.variables(environment) ?? environment, directory: directory,
            user: user)
    }

    /// Sets the CPU weight and the limits of the cgroups before the container starts, and returns what to monitor.
    func limit(timeout: Duration) -> ResourceMonitor.Subject {
        cgroup.setCPUWeight(request.share.cpuWeight, shares: request.resources?.cpuShares ?? 0)
        let ownMemoryBytes = request.resources.flatMap { $0.memory > 0 ? $0.memory : nil }
        executor.limiter.add(
            cgroup, of: account, expectedBytes: request.share.expectedBytes, hasOwnMemoryLimit: ownMemoryBytes != nil)
        let cacheMounts = Set(request.mounts.filter { $0.mountType == .cache && !$0.readonly }.map(\.dest))
        let disk = request.context.diskLimit.map { limit in
            DiskUsageMeter(
                limit, root: executor.configuration.root, upperDirectories: mounts.upperDirectories,
                cacheDirectories: mounts.mounts.filter { cacheMounts.contains($0.destination) }.map(\.source),
                cgroup: cgroup, charged: charged)
        }
        return ResourceMonitor.Subject(
            cgroup: cgroup, limiter: executor.limiter, account: account, isNested: isNested,
            ownMemoryBytes: ownMemoryBytes,
            endsAtOOMKill: !isInsecure, timeout: timeout,
            freeSpace: FreeSpaceMonitor(root: executor.configuration.root), disk: disk, writes: mounts.writes,
            scopeTimeout: request.context.build?.stepTimeout, reportCPUTime: request.context.reportCPUTime,
            reportCPUs: request.share.reportCPUs, reportSample: request.share.reportSample)
    }

    /// Stops the recording proxy or the egress filter after the container has exited, and returns the proxy's capture.
    func finishEgress() throws -> ProxyCapture? { try egress.take()?.finish() }

    /// Whether the step has a network of its own, in which some of its packets got no answer.
    var hasUnansweredTraffic: Bool {
        guard case .own(let namespace, _)? = try? network?.connection() else { return false }
        return namespace.hasUnansweredTraffic
    }

    /// Starts to release the cgroup, bundle and network on a separate thread, so that a commit can run in parallel.
    func beginCleanup() {
        executor.limiter.remove(cgroup)
        cleanup = BlockingThread.begin { [bundle, cgroup, placement, isNested, network] in
            if placement?.wait() != nil || isNested { cgroup.removeOrKill() }
            FileTree.remove(bundle)
            network?.end()
        }
    }

    /// Releases the mounts and everything else, and waits for the cleanup.
    func release() {
        _ = try? finishEgress()
        mounts.release()
        charged.end()
        if cleanup == nil { beginCleanup() }
        cleanup?.wait()
    }
}
