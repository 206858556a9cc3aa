internal import ClusterCache
internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Gossip
internal import Interfaces
internal import LLB
internal import Solver

/// Builds that go from home to home.
extension SolverShell {
    /// Whether a build that wants the vertex has had another home, which may have known of results that this one does not.
    func hasFailedOver(_ id: VertexID) -> Bool { owners(of: id).contains { $0.1.traits.hasFailedOver } }

    /// Lets the work outlive this home; returns the result if it ignores the cache and has run for an earlier home.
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
