internal import ClusterModel
internal import Execution
internal import Gossip
internal import LLB
internal import OCI
internal import Cluster
internal import Registry
internal import Scheduler
internal import Solver

/// The placement constraints of a vertex.
extension Dispatcher {
    /// The constraints of an operation that runs no program and stays at the coordinator.
    var coordinatorOnly: PlacementConstraints {
        var constraints = PlacementConstraints()
        (constraints.coordinator, constraints.allowsZeroSlots) = (dialer.selfID, true)
        return constraints
    }

    /// Returns the constraints under which the vertex may run; a later entry applies if no node satisfies the earlier ones.
    func constraints(of work: Work, hasSecrets: Bool) throws(VertexFailure) -> [PlacementConstraints] {
        let operation = work.vertex.operation
        // If no other node may run the step, it runs without the optional devices that this node lacks.
        let requiresOptionalDevices = work.assignment.requiresOptionalDevices && !hasSecrets && !dialer.livePeers.isEmpty
        var own = try PlacementConstraints(of: operation, granted: work.build.entitlements, requiresOptionalDevices: requiresOptionalDevices)
        // Builds that share a vertex share its result, so the constraints of any one of them will do.
        func withBuildLabels(_ base: PlacementConstraints) -> [PlacementConstraints] {
            var seen: Set<[LabelConstraint]> = []
            return (work.buildLabels.isEmpty ? [[]] : work.buildLabels).filter { seen.insert($0).inserted }.map {
                var constraints = base
                constraints.labels += $0
                return constraints
            }
        }
        if case .exec = operation.op {
            if hasSecrets { own.coordinator = dialer.selfID }
            return withBuildLabels(own)
        }
        // The coordinator has resolved a repository's ref, so it is known to reach the remote.
        if hasSecrets || SourceIdentification.repository(of: work.vertex) != nil { return [coordinatorOnly] }
        // Other operations run no program. They only prefer the nodes where the steps that follow them can run.
        let preferred = withBuildLabels(own)
        own.platform = nil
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
    func retriesAtCoordinator(_ work: Work, after outcome: Outcome) -> Bool {
        guard work.vertex.operation.imageReference != nil, !work.assignment.excluded.contains(dialer.selfID) else {
            return false
        }
        return switch outcome {
        case .failed: true
        case .refused(let refusal): refusal.failure.cause == .unknown
        case .finished, .lost, .unplaceable, .inputLost: false
        }
    }

    /// Adds to a step's failure that it ran without a platform or network that no node offers.
    func explaining(
        _ outcome: Outcome, of work: Work, wanted: PlacementConstraints, _ reported: [PeerID: NodeCapabilities]
    ) async -> Outcome {
        guard case .failed(var failure) = outcome, case .exec = work.vertex.operation.op else { return outcome }
        let lackedPlatform = wanted.platform?.os == "linux" && work.constraints.platform == nil
        let lackedNetwork = wanted.needsNetwork && !work.constraints.needsNetwork && failure.exitCode != nil
        guard lackedPlatform || lackedNetwork, let reason = await scheduler.explain(wanted, reported: reported) else {
            return outcome
        }
        failure.message += "; " + reason
        return .failed(failure)
    }
}
