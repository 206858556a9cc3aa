internal import ClusterCache
internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Gossip
internal import Interfaces
internal import LLB
internal import Solver

/// Failover of builds between coordinators.
extension SolverShell {
    /// Whether a build that shares the vertex had another coordinator, which may have known of more results.
    func hasFailedOver(_ id: VertexID) -> Bool { owners(of: id).contains { $0.1.traits.hasFailedOver } }

    /// Lets the work outlive this coordinator.
    ///
    /// Returns the result of a `--no-cache` step that ran for an earlier coordinator.
    func prepareForFailover(_ work: inout Dispatcher.Work, _ client: Client) async -> FoundRecord? {
        work.link = client.link
        guard case .exec = work.vertex.operation.op else { return nil }
        work.checkpoints = client.checkpoints
        guard client.traits.keepsReference, client.traits.hasFailedOver || !dialer.livePeers.isEmpty,
            let key = CacheKeyDerivation.key(of: work.assignment.vertex, inBuild: work.build.id, solver)
        else { return nil }
        work.keyInBuild = key
        guard client.traits.hasFailedOver else { return nil }
        return await records.find(key, queriesAll: true) { [inputs = work.assignment.lineage] in
            $0.result.lineage.agrees(with: inputs)
        }
    }
}
