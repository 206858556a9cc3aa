internal import CacheMap
internal import ClusterModel
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver
internal import Synchronization

/// Tells a client which runs a build stands on, so that it can keep the linked targets of a bake on the same ones.
extension Build {
    struct UsedRuns {
        /// The vertices that the build has got from other builds.
        var inputs: Set<Digest> = []
        var runs: Set<UsedRun> = []
    }

    /// More would make the response too large for clients.
    private static let usedRunsMax: Int = 50_000

    func noteInputs(_ inputs: [String: Pb_Definition]) {
        let vertices: [Digest] = inputs.values.compactMap { InputProvenance.result(of: $0)?.vertex }
        usedRuns.withLock { $0.inputs.formUnion(vertices) }
    }

    /// Adds the runs that the result and the inputs have now; a repair may change them during the export.
    func noteRuns(of result: BuildResult) async {
        guard request.client.group != nil else { return }
        let own: [Digest] = result.allReferences.compactMap { graph(of: $0)?.target?.vertex }
        let scope: CacheScope = request.identity.scope
        func hash(_ digest: Digest) -> UInt64 {
            scope.storageKey(digest).firstWord
        }
        for vertex in usedRuns.withLock({ $0.inputs.union(own) }) {
            let known: [Lineage.Run] = await node.solver.runs(of: vertex, for: id)
            let result: UInt64 = hash(vertex)
            let runs: [UsedRun] = known.filter { $0.id > Lineage.Run.remote }.map {
                UsedRun(result: result, step: hash($0.key.digest), id: UInt64(clamping: $0.id))
            }
            usedRuns.withLock { $0.runs.formUnion(runs) }
        }
    }

    /// The addition to the exporter response.
    var usedRunsResponse: [String: String] {
        let runs: Set<UsedRun> = usedRuns.withLock(\.runs)
        guard !runs.isEmpty else { return [:] }
        let newest: [UsedRun] = Array(runs.sorted { $0.id > $1.id }.prefix(Self.usedRunsMax))
        return [UsedRun.responseKey: newest.map(\.text).joined(separator: ",")]
    }
}

extension SolverShell {
    /// Returns the runs in a vertex's result, or those that the cache hits which have skipped it stand on.
    fileprivate func runs(of vertex: Digest, for build: BuildID) -> [Lineage.Run] {
        let views: [Solver.View] = lineage(of: vertex, for: build)
        let own: Solver.View? = views.last { $0.vertex.digest == vertex }
        if let result = own?.result ?? own?.lazyResult { return result.lineage.runs }
        return views.flatMap { (($0.result ?? $0.lazyResult)?.lineage ?? solver.assumedRun(of: $0.id)).runs }
    }
}
