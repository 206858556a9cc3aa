package import ClusterModel
internal import Files
package import Interfaces
internal import LLB
internal import Processes
internal import Tasks

/// Gateway containers, in which a client starts processes through BuildKit's gateway API.
extension ContainerExecutor {
    /// Creates a gateway container; each mount uses the snapshot at the same index in `trees`.
    ///
    /// The caller must run the container's `serveAgents` concurrently and release it. `released` is called after the
    /// release.
    package func openContainer(
        _ wanted: ContainerRequest, trees: [LayerChain?], context: OperationContext,
        released: @escaping @Sendable (GatewayContainer) -> Void = { _ in }
    ) async throws -> GatewayContainer {
        var op = Pb_ExecOp()
        op.meta.hostname = wanted.hostname
        op.meta.extraHosts = wanted.extraHosts
        op.meta.cwd = "/"
        op.network = wanted.network
        var inputs: [LayerChain] = []
        for (mount, tree) in zip(wanted.mounts, trees) {
            var mount = mount.mount
            mount.input = tree == nil ? -1 : Int64(inputs.count)
            // Writes are discarded with the container.
            mount.output = -1
            if let tree { inputs.append(tree) }
            op.mounts.append(mount)
        }
        let request = try await resolveRequest(op, resources: nil, inputs: inputs, context: context)
        do {
            return try await BlockingThread.run { [self] in
                try OperationError.ofOperation { try open(request, platform: wanted.platform, released) }
            }
        } catch {
            releaseCaches(of: request)
            throw error
        }
    }

    /// Blocks its thread.
    private func open(
        _ request: Request, platform: Pb_Platform?, _ released: @escaping @Sendable (GatewayContainer) -> Void
    ) throws -> GatewayContainer {
        let id = nextID()
        let cgroup = makeCgroupPath(of: id, below: "")
        let bundle = try runDirectory.makeBundle(id, cgroup: cgroup)
        var cleanup = StepCleanup(runDirectory: runDirectory, bundle: bundle, cgroup: cgroup)
        let mounts = StepMounts(snapshots: snapshots, inputs: request.inputs, bundle: bundle)
        do {
            let root = try mountAll(request, mounts, bundle: bundle)
            let cancellation = try CancellationSignal()
            return GatewayContainer(
                GatewayContainer.Parts(request: request, mounts: mounts, root: root, cleanup: cleanup), id: id,
                platform: platform, context: request.context, steps: self, cancellation: cancellation,
                onRelease: released)
        } catch {
            mounts.release()
            cleanup.end()
            throw error
        }
    }

    /// Prepares the cgroup, network and runtime spec for a container's first process.
    func prepareRun(
        _ request: Request, _ root: RootedTree, _ mounts: StepMounts, id: String, hasTerminal: Bool,
        _ cleanup: inout StepCleanup
    ) throws -> (ContainerRun, OCIRuntimeSpec) {
        try request.op.check(entitlements: request.context.entitlements)
        let runtime = try ContainerRuntime(configured: configuration.runtimePath)
        let (cgroup, bundle) = (cleanup.cgroup, cleanup.bundle)
        // Release the network of an earlier start that failed.
        cleanup.network?.end()
        let placement = BlockingThread.begin { [self] in makeCgroup(request, runtime, cgroup) }
        cleanup.placement = placement
        cleanup.isNested = nest(request, runtime, cgroup)
        let network = networks.acquire(request.op.network, isPrivileged: request.op.security == .insecure)
        cleanup.network = network
        var specification = try makeSpec(request, root, mounts, cgroup: cleanup.isNested ? cgroup.inner : cgroup)
        specification.network = try network.connection()
        specification.hasTerminal = hasTerminal
        let run = try write(
            specification, bundle: bundle, id: id, runtime: runtime, cgroup: cgroup, placement: placement.wait())
        return (run, specification)
    }

    /// Fills in the spec for an additional process in a running container.
    func describe(
        _ meta: Pb_Meta, secrets: [(name: String, value: String)], in root: RootedTree, _ mounts: StepMounts,
        _ specification: inout OCIRuntimeSpec
    ) throws {
        guard !meta.args.isEmpty else { throw OperationError.invalid("a process needs at least one argument") }
        let (user, directory) = try resolveUserAndDirectory(meta, in: root, mounts)
        specification.user = user
        specification.directory = directory
        specification.arguments = meta.args
        specification.environment = StepEnvironment.variables(meta, secrets: secrets, user: user)
    }
}
