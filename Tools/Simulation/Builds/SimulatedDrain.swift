internal import CacheMap
internal import ClusterModel
internal import GarbageCollection
internal import Scheduler
internal import Solver

/// A node's way out of the cluster: it stands in for `NodeDrain`, `Replicator` and `ReplicaReceiver`, and stops the node at its end.
final class SimulatedDrain {
    /// As `NodeConfiguration` and `NodeDrain` have them.
    private static let limit = Duration.seconds(60)
    private static let lookPeriod = Duration.milliseconds(100)

    private unowned let node: SimulatedNode
    private let began: MonotonicInstant
    private var state = DrainState(timeout: limit)
    private var plan = ReplicationPlan([], copies: 1, among: [])
    private var keepers: [CacheKey: PeerID] = [:]
    private var isReplicating = false
    private var world: BuildWorld { node.world }
    private var takers: [PeerID] { node.known.filter { $0.condition != .draining }.map(\.peer) }

    /// Begins at once.
    init(_ node: SimulatedNode) {
        self.node = node
        began = node.world.now
        node.after(.zero) { self.look() }
    }

    private func look() {
        var status = DrainState.Status()
        (status.builds, status.steps) = (node.coordinator.builds.count, node.executor.stepCount)
        (status.resultCount, status.hasTargets, status.isReplicating) = (node.store.made, !takers.isEmpty, isReplicating)
        for action in state.actions(for: status, after: world.now - began) {
            switch action {
            case .replicate: pass()
            // Simulated clients move only when their home has stopped, as stock clients do.
            case .migrateBuilds: break
            case .evictSteps:
                // Runs that begin again elsewhere may overlap with these for a moment.
                node.disturb(for: nil)
                world.network.breakStreams(atOnce: true) { $0.server === node && $0.carriesStep }
            case .end(let timedOut):
                world.audit.note(drainOf: node, isLate: timedOut)
                return world.stop(node)
            }
        }
        node.after(Self.lookPeriod) { self.look() }
    }

    private func pass() {
        let takers = takers
        let results = node.store.results.filter { keepers[$0.canonicalKey].map(takers.contains) != true }
        let wanted = results.map { record in
            let layers = record.result.layers
            return ReplicationPlan.Item(
                anchor: layers[min(1, layers.count - 1)].id,
                hinted: world.announced[record.canonicalKey]?.map(\.node) ?? [])
        }
        plan = ReplicationPlan(wanted, copies: 1, among: takers)
        isReplicating = true
        giveRound(of: results)
    }

    private func giveRound(of results: [FoundRecord]) {
        let offers = plan.nextRound().flatMap { taker, indices in indices.map { (world[taker], $0) } }
        var open = offers.count
        isReplicating = open > 0
        for (taker, index) in offers {
            offer(results[index], to: taker) { [self] isKept in
                if isKept {
                    plan.markStored(index, by: taker.id)
                    keepers[results[index].canonicalKey] = taker.id
                }
                open -= 1
                if open == 0 { giveRound(of: results) }
            }
        }
    }

    /// Only a taker that has the record and does not drain itself says that it keeps the result.
    private func offer(_ record: FoundRecord, to taker: SimulatedNode, then: @escaping (Bool) -> Void) {
        let stream = world.network.open(from: node, to: taker)
        stream.openerLost = { then(false) }
        let answer = { [node, world] (isKept: Bool) in
            stream.send(to: node) {
                world.network.close(stream)
                then(isKept)
            }
        }
        stream.send(to: taker) {
            guard taker.drain == nil else { return answer(false) }
            taker.store.copy(record) { answer($0 && taker.drain == nil) }
        }
    }
}
