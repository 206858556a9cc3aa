internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Solver

/// The results of running builds, for their exports, provenance and records.
extension SolverShell {
    /// Records and advertises a result whose layers were all fetched for an export.
    ///
    /// The result then survives the loss of the node that built it.
    func adopt(_ edge: Edge, for build: BuildID, name: String) async {
        guard dryRun == nil, let known = solver.completedRecord(edge.vertex, for: build) else { return }
        let record = known.record
        guard records.local(record.scopedKey) == nil,
            record.result.outputs.layers.allSatisfy({ layers.contains($0.id) })
        else { return }
        do {
            try await records.add(
                record, key: record.scopedKey, aliases: known.aliases.map { $0.scoped(record.scope) }, cost: 0,
                name: name)
        } catch {
            logger.warning("cannot record a result", metadata: ["error": "\(error)"])
        }
    }

    /// The key and result of each vertex of a running build.
    func outcomes(for build: BuildID) -> [Digest: (key: CacheKey?, result: VertexResult?)] {
        solver.outcomes(for: build)
    }

    /// All runs that a running build has made or relied on, and the origins of the saved images that it has used.
    func runs(of build: BuildID) -> Lineage {
        let images = imageOrigins.filter { solver.builds(of: $0.key).contains(build) }.values
        // An image without layers has no vertex.
        let resolved = clients[build]?.access.requests.origins ?? Lineage()
        return Lineage(merging: [solver.lineage(of: build), resolved] + images)
    }

    /// The content digests of the inputs of a running build's vertices.
    func contentDigests(for build: BuildID) -> [Digest: [Int: Digest]] { solver.contentDigests(for: build) }

    /// The vertices of a running build that declare a secret or an SSH agent, and their descendants.
    func secretVertices(of build: BuildID) -> Set<Digest> { solver.secretVertices(of: build) }
}
