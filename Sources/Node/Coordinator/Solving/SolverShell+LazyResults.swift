internal import CacheMap
internal import Cluster
internal import ClusterModel
internal import Interfaces
internal import LLB
internal import Solver

/// Results whose layers stay in a registry or a remote cache until something reads them.
extension SolverShell {
    /// Lists the blobs of an image or a remote cache hit; if that fails, the solver loads it and so reports the error.
    func describe(_ id: VertexID, _ key: CacheKey) async {
        guard var vertex = solver.vertex(id), let client = owners(of: id).first else { return }
        var result: VertexResult?
        if vertex.source != nil {
            if let identifier = pinnedIdentifiers[id]?[key] { vertex.operation.source.identifier = identifier }
            let chain = try? await sources.serving(client.identity).lazyLayers(of: vertex, session: session(of: id))
            result = chain.map { VertexResult(outputs: [$0], holders: []) }
        }
        let broadcaster = broadcaster(of: id)
        for imports in owners(of: id).flatMap(\.imports) where result == nil {
            guard let found = try? await imports.describe(id, progress: { broadcaster.status($0) }) else { continue }
            result = found.result
            lazyHits[id] = (imports, found.backend)
        }
        guard !Task.isCancelled else { return }
        if solver.access(of: id)?.isSecret == true { result?.lineage.markSecret() }
        handle(.described(id, key: key, result))
    }

    func completedLazily(_ id: VertexID, _ ancestors: [VertexID]) {
        for vertex in ancestors + [id] { broadcaster(of: vertex).complete(isCached: true) }
        guard let backend = lazyHits[id]?.backend else { return }
        broadcaster(of: id).updateReport {
            $0.node = backend
            $0.outcome = .cachedLocal
        }
    }

    /// Returns a lazy result from a remote cache that none of the vertex's remaining builds imports.
    func orphanedHit(_ id: VertexID) -> (result: VertexResult, backend: String)? {
        guard let hit = lazyHits[id], let result = solver.lazyResult(of: id),
            !owners(of: id).flatMap(\.imports).contains(where: { $0 === hit.imports })
        else { return nil }
        return (result, hit.backend)
    }

    /// Tries once to load such a result from its registry, with the credentials of the remaining builds.
    func loadOrphanedHit(
        _ id: VertexID, _ progress: @escaping OperationContext.Progress
    ) async -> (result: VertexResult, backend: String)? {
        guard var hit = orphanedHit(id), let client = owners(of: id).first else { return nil }
        lazyHits[id] = nil
        let resolver = sources.serving(client.identity)
        for case (let output, let lazy?) in hit.result.outputs.enumerated() {
            guard let chain = try? await resolver.load(lazy, session: session(of: id), progress: progress) else {
                return nil
            }
            hit.result.outputs[output] = chain
        }
        hit.result.holders = [.node(dialer.selfID)]
        return hit
    }
}
