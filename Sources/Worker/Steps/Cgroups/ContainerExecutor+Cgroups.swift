internal import Files
internal import Interfaces
internal import LLB

/// The cgroups in which steps are measured and limited.
extension ContainerExecutor {
    /// The parent cgroup of this node's steps, and whether the host uses cgroup v2.
    package var cgroup: (path: String, isUnified: Bool) {
        (configuration.cgroupParent, Cgroup.isUnified)
    }

    /// Returns whether the node, rather than the runtime, creates the step's cgroup.
    func managesCgroup(_ request: Request, _ runtime: ContainerRuntime) -> Bool {
        UserNamespace.current != nil
            || (runtime.supportsExternalCgroups && request.resources == nil && request.devices.nodes.isEmpty)
    }

    /// Creates a parent for the cgroup that the runtime creates and removes, so that the counters outlive the step.
    ///
    /// Returns false if the node manages the step's cgroup itself, or if the parent cannot be created.
    func nest(_ request: Request, _ runtime: ContainerRuntime, _ cgroup: Cgroup) -> Bool {
        !managesCgroup(request, runtime) && StepCgroup.make(cgroup, devices: nil) != nil
    }

    /// Sets the CPU weight and the limits of a container's cgroups before it starts, and returns what to monitor.
    ///
    /// `StepCleanup` undoes it.
    func limit(
        _ request: Request, _ mounts: StepMounts, _ cleanup: inout StepCleanup, timeout: Duration
    ) -> ResourceMonitor.Subject {
        let cgroup = cleanup.cgroup
        cgroup.setCPUWeight(
            request.share.cpuWeight, shares: request.resources?.cpuShares ?? 0, isUnified: Cgroup.isUnified
        ) { StepCgroup.write([$0], to: $1) }
        let ownMemoryBytes = request.resources.flatMap { $0.memory > 0 ? $0.memory : nil }
        limiter.add(cgroup, hasOwnMemoryLimit: ownMemoryBytes != nil)
        cleanup.limiter = limiter
        let cacheMounts = Set(request.mounts.filter { $0.mountType == .cache && !$0.readonly }.map(\.dest))
        let disk = request.context.diskLimit.map { limit in
            DiskUsageMeter(
                limit, root: configuration.root, upperDirectories: mounts.upperDirectories,
                cacheDirectories: mounts.mounts.filter { cacheMounts.contains($0.destination) }.map(\.source),
                cgroup: cgroup)
        }
        return ResourceMonitor.Subject(
            cgroup: cgroup, limiter: limiter, isNested: cleanup.isNested, ownMemoryBytes: ownMemoryBytes,
            endsAtOOMKill: request.op.security != .insecure, timeout: timeout, disk: disk)
    }

    /// Reports the memory that a step used, after its container has exited.
    ///
    /// - Throws: `OperationError.limitExceeded`. What the step wrote is then discarded, even for a debugger.
    func checkLimits(
        _ request: Request, _ container: ContainerRun, _ monitor: ResourceMonitor, code: Int32
    ) throws(OperationError) {
        let hasFailed = !request.op.meta.accepts(exitCode: code)
        monitor.finish(code: code, hasFailed: hasFailed)
        request.share.reportMemoryUsage(monitor.memory)
        // The kernel may have killed the runtime instead of the container.
        if monitor.violation != nil || monitor.memory.kill != nil { container.cleanUp() }
        guard let violation = monitor.violation else { return }
        monitor.cleanUpCacheMounts()
        throw .limitExceeded(
            violation, arguments: request.op.meta.args, code: hasFailed ? code : ResourceMonitor.killedCode)
    }
}

extension Pb_Meta {
    /// Whether a process that exits with this code has succeeded.
    func accepts(exitCode: Int32) -> Bool { validExitCodes.isEmpty ? exitCode == 0 : validExitCodes.contains(exitCode) }
}
