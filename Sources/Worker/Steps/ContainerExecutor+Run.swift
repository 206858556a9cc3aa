package import ClusterModel
package import Interfaces
package import LLB
internal import Processes
internal import Snapshots
internal import Tasks

/// One run of a step, from its request to its outputs.
extension ContainerExecutor {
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
}
