internal import Admission
internal import Authorization
internal import Cluster
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import LLB
internal import OCI
internal import Registry
internal import Scheduler
internal import Solver

extension Pb_Op {
    /// The registry image that the operation pulls; nil for other operations.
    var imageReference: Reference? {
        source.imageName.flatMap { try? Reference(parsing: $0) }
    }
}

/// The placement constraints of a vertex.
extension Dispatcher {
    /// The constraints of an operation that runs no program and stays at the coordinator.
    var coordinatorOnly: PlacementConstraints {
        var constraints = PlacementConstraints()
        constraints.coordinator = dialer.selfID
        constraints.allowsZeroSlots = true
        return constraints
    }

    /// Returns the constraints under which the vertex may run; a later entry applies if no node satisfies the earlier ones.
    func constraints(of work: Work) throws(VertexFailure) -> [PlacementConstraints] {
        let operation = work.vertex.operation
        // If no other node may run the step, it runs without the optional devices that this node lacks.
        let requiresOptionalDevices =
            work.assignment.requiresOptionalDevices && !dialer.livePeers.isEmpty
        var own = try PlacementConstraints(
            of: operation, granted: work.step.build.entitlements, requiresOptionalDevices: requiresOptionalDevices)
        own.isUntrusted = executor.shares.account(of: work.step.build.scope).isUntrusted
        own.needsEgressControl = operation.needsEgressControl(in: work.step.build)
        // Builds that share a vertex share its result, so the constraints of any one of them will do.
        func withBuildLabels(_ base: PlacementConstraints) -> [PlacementConstraints] {
            var seen: Set<[LabelConstraint]> = []
            return (work.buildLabels.isEmpty ? [[]] : work.buildLabels).filter { seen.insert($0).inserted }.map {
                var constraints = base
                constraints.labels += work.scopeLimits.constraints + $0
                return constraints
            }
        }
        if case .exec = operation.op {
            own.needsIsolation = !work.step.build.egress.allowLoopback
            return withBuildLabels(own)
        }
        // The coordinator has resolved a repository's ref, so it is known to reach the remote.
        if work.vertex.source?.isGit == true { return [coordinatorOnly] }
        // Other operations run no program. They only prefer the nodes where the steps that follow them can run.
        let preferred = withBuildLabels(own)
        own.platform = nil
        own.labels += work.scopeLimits.sourceConstraints
        let isLoopback = operation.imageReference.map { RegistryClient.isLoopback($0.host) } ?? false
        // A coordinator without slots runs them itself as a last resort.
        var lastResort = coordinatorOnly
        lastResort.labels = own.labels
        return (isLoopback && !dialer.sharesLoopback ? [coordinatorOnly] : preferred) + [own]
            + (executor.runner.node.slots == 0 ? [lastResort] : [])
    }

    /// Whether the coordinator repeats an image pull that failed on a peer.
    ///
    /// The coordinator has resolved the image. The peer may lack the route, the name or the certificate of its registry.
    func retriesAtCoordinator(_ work: Work, after outcome: SolverEvent) -> Bool {
        guard work.vertex.operation.imageReference != nil, !work.assignment.excluded.contains(dialer.selfID) else {
            return false
        }
        return switch outcome {
        case .failed: true
        case .refused(_, let refusal): refusal.failure.cause == .unknown
        default: false
        }
    }

    /// Adds to a step's failure that it ran without a platform or network that no node offers.
    func explaining(
        _ outcome: SolverEvent, of work: Work, wanted: PlacementConstraints, _ reported: [PeerID: NodeCapabilities]
    ) async -> SolverEvent {
        guard case .failed(_, var failure) = outcome, failure.oomKill == nil, case .exec = work.vertex.operation.op
        else { return outcome }
        let lackedPlatform = wanted.platform?.os == "linux" && work.step.constraints.platform != wanted.platform
        let lackedNetwork = wanted.needsNetwork && !work.step.constraints.needsNetwork && failure.exitCode != nil
        guard lackedPlatform || lackedNetwork,
            let reason = await scheduler.explain(wanted, hasRun: true, reported: reported)
        else {
            return outcome
        }
        failure.message += "; " + reason
        return .failed(work.id, failure)
    }
}
