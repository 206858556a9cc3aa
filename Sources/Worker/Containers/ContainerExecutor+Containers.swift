package import ClusterModel
internal import Files
internal import LLB
package import Interfaces
internal import Processes
internal import Tasks

/// Containers whose processes a client starts by hand.
extension ContainerExecutor {
    /// Mounts what a client wants to see, each mount over the tree of the same place in `trees`.
    ///
    /// The caller runs `serveAgents` of the container beside it, and releases it; `released` is told when that is done.
    package func openContainer(
        _ wanted: ContainerRequest, trees: [LayerChain?], context: OperationContext,
        released: @escaping @Sendable (StepContainer) -> Void = { _ in }
    ) async throws -> StepContainer {
        var op = Pb_ExecOp()
        op.meta.hostname = wanted.hostname
        op.meta.extraHosts = wanted.extraHosts
        op.meta.cwd = "/"
        op.network = wanted.network
        var inputs: [LayerChain] = []
        for (mount, tree) in zip(wanted.mounts, trees) {
            var mount = mount.mount
            mount.input = tree == nil ? -1 : Int64(inputs.count)
            // What is written goes with the container.
            mount.output = -1
            if let tree { inputs.append(tree) }
            op.mounts.append(mount)
        }
        let request = try await gather(op, resources: nil, inputs: inputs, context: context)
        do {
            return try await BlockingThread.run { [self] in
                try OperationError.ofOperation { try open(request, platform: wanted.platform, released) }
            }
        } catch {
            releaseCaches(of: request)
            throw error
        }
    }

    /// Runs on a thread of its own.
    private func open(
        _ request: Request, platform: Pb_Platform?, _ released: @escaping @Sendable (StepContainer) -> Void
    ) throws -> StepContainer {
        let id = nextID()
        let groups = groups(of: id, below: "")
        let bundle = try runDirectory.makeBundle(id, groups: groups)
        var tidying = StepCleanup(runDirectory: runDirectory, bundle: bundle, groups: groups)
        let mounts = StepMounts(snapshots: snapshots, inputs: request.inputs, bundle: bundle)
        do {
            let root = try arrange(request, mounts, bundle: bundle)
            let cancellation = try CancellationSignal()
            return StepContainer(
                StepContainer.Parts(request: request, mounts: mounts, root: root, tidying: tidying), id: id,
                platform: platform, context: request.context, steps: self, cancellation: cancellation,
                onRelease: released)
        } catch {
            mounts.release()
            tidying.end()
            throw error
        }
    }

    /// Makes everything for the first process of a container that was opened.
    func ready(
        _ request: Request, _ root: RootedTree, _ mounts: StepMounts, id: String, hasTerminal: Bool,
        _ tidying: inout StepCleanup
    ) throws -> (ContainerRun, ContainerSpecification) {
        try request.op.check(entitlements: request.context.entitlements)
        let runtime = try ContainerRuntime(configured: configuration.runtimePath)
        let (groups, bundle) = (tidying.groups, tidying.bundle)
        // A start that failed may have left its own.
        tidying.network?.end()
        let place = BlockingThread.begin { [self] in makePlace(request, runtime, groups) }
        tidying.place = place
        tidying.isNested = nest(request, runtime, groups)
        let network = networks.lend(request.op.network, isPrivileged: request.op.security == .insecure)
        tidying.network = network
        var specification = try specify(request, root, mounts, groups: tidying.isNested ? groups.inner : groups)
        specification.network = try network.connection()
        specification.hasTerminal = hasTerminal
        let run = try write(
            specification, bundle: bundle, id: id, runtime: runtime, groups: groups, place: place.wait())
        return (run, specification)
    }

    /// Says what a further process of a container is.
    func describe(
        _ meta: Pb_Meta, secrets: [(name: String, value: String)], in root: RootedTree, _ mounts: StepMounts,
        _ specification: inout ContainerSpecification
    ) throws {
        guard !meta.args.isEmpty else { throw OperationError.invalid("a process needs at least one argument") }
        let (user, directory) = try place(meta, in: root, mounts)
        specification.user = user
        specification.directory = directory
        specification.arguments = meta.args
        specification.environment = StepEnvironment.variables(meta, secrets: secrets, user: user)
    }
}
