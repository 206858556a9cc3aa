internal import CacheMap
internal import ClusterModel
internal import GarbageCollection
internal import Scheduler
internal import Solver

/// Drains a node and then stops it; a model of `NodeDrain`, `Replicator` and `ReplicaReceiver`.
final class SimulatedDrain {
    /// The values of `NodeConfiguration` and `NodeDrain`.
    private static let timeout = Duration.seconds(60)
    private static let pollInterval = Duration.milliseconds(100)

    private unowned let node: SimulatedNode
    private let began: MonotonicInstant
    private var state = DrainState(timeout: timeout)
    private var plan = ReplicationPlan([], copies: 1, placement: ReplicaPlacement(among: []))
    private var keepers: [CacheKey: PeerID] = [:]
    private var isReplicating = false
    private var cluster: BuildCluster { node.cluster }
    private var targets: [PeerID] { node.known.filter { $0.condition != .draining }.map(\.peer) }

    /// Starts the drain.
    init(_ node: SimulatedNode) {
        self.node = node
        began = node.cluster.now
        node.after(.zero) { self.poll() }
    }

    private func poll() {
        var status = DrainState.Status()
        (status.builds, status.steps) = (node.builds.count, node.shells.drainingStepCount)
        (status.resultCount, status.hasTargets, status.isReplicating) = (
            node.store.resultCount, !targets.isEmpty, isReplicating
        )
        for action in state.actions(for: status, after: cluster.now - began) {
            switch action {
            case .replicate: pass()
            // Like stock clients, simulated ones move only after their coordinator has stopped.
            case .migrateBuilds: break
            case .evictSteps:
                // Steps that restart elsewhere may briefly overlap with the evicted ones.
                node.disturb(for: nil)
                node.shells.evictSteps()
            case .end(let timedOut):
                cluster.checker.drainEnded(at: node, timedOut: timedOut)
                return cluster.stop(node)
            }
        }
        node.after(Self.pollInterval) { self.poll() }
    }

    private func pass() {
        let targets = targets
        let results = node.store.results.filter { keepers[$0.scopedKey].map(targets.contains) != true }
        let wanted = results.map { record in
            let layers = record.result.layers
            return ReplicationPlan.Item(
                anchor: layers[min(1, layers.count - 1)].id,
                hinted: cluster.announced[record.scopedKey]?.map(\.node) ?? [])
        }
        plan = ReplicationPlan(wanted, copies: 1, placement: ReplicaPlacement(among: targets))
        isReplicating = true
        replicateRound(of: results)
    }

    private func replicateRound(of results: [FoundRecord]) {
        let offers = plan.nextRound().flatMap { target, indices in indices.map { (cluster[target], $0) } }
        var open = offers.count
        isReplicating = open > 0
        for (target, index) in offers {
            offer(results[index], to: target) { [self] isKept in
                if isKept {
                    plan.markStored(index, by: target.id)
                    keepers[results[index].scopedKey] = target.id
                }
                open -= 1
                if open == 0 { replicateRound(of: results) }
            }
        }
    }

    /// A target confirms a replica only if it has the record and is not draining itself.
    private func offer(_ record: FoundRecord, to target: SimulatedNode, then: @escaping (Bool) -> Void) {
        let stream = cluster.network.open(from: node, to: target)
        stream.openerLost = { then(false) }
        let answer = { [node, cluster] (isKept: Bool) in
            stream.send(to: node) {
                cluster.network.close(stream)
                then(isKept)
            }
        }
        stream.send(to: target) {
            guard target.drain == nil else { return answer(false) }
            target.store.replicate(record) { answer($0 && target.drain == nil) }
        }
    }
}
