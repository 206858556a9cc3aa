internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ImageSource
internal import Interfaces
internal import LLB
internal import OCI
internal import Snapshots
internal import Solver
internal import Tasks

/// Solves a result for a push, without downloading the layers that the target registry has and that no step reads.
///
/// These are the layers of a hit in a registry cache, or those of a base image below merges (`COPY --link`). In any
/// other case, and if a check fails, the result is solved as usual.
struct LazyPush: Sendable {
    let build: Build
    /// The registry to which the image is pushed.
    let host: String
    /// Pins the layers above the unpulled ones.
    let held: LayerPins

    private var node: Coordinator { build.node }
    private var credentials: SessionCredentials {
        SessionCredentials(build.request.session, of: build.request.identity)
    }

    /// One platform's tree, with the results of the vertices that it makes unnecessary.
    private struct Plan: Sendable {
        var tree: Build.Tree
        var download: PostponedDownload?
        var results: [Digest: VertexResult] = [:]
    }

    /// A registry image and the merges on top of it, lowest first, each with the inputs that it adds.
    private struct Rebase: Sendable {
        var base: Vertex
        var reference: Reference
        var merges: [(vertex: Digest, added: [Edge])]
    }

    /// Returns one tree per platform; `accepts` tells whether the exporter can do without their unpulled layers.
    func trees(of result: BuildResult, accepts: ([Build.Tree]) -> Bool) async throws -> [Build.Tree] {
        let references: [(String, BuildReference)] =
            switch result.references {
            case .none: []
            case .single(let reference): [("", reference)]
            case .platforms(let all): all.sorted { $0.key < $1.key }.map { ($0.key, $0.value) }
            }
        let plans: [Plan] = try await references.concurrentMap { try await plan($0.1, platform: $0.0) }
        guard plans.allSatisfy({ $0.download == nil }) || accepts(plans.map(\.tree)) else {
            return try await build.trees(of: result)
        }
        for plan in plans {
            guard let download = plan.download else { continue }
            await node.solver.keep(unpulled: plan.results, of: download, for: build.id)
            for vertex in build.graph(of: plan.tree.reference)?.vertices ?? [] {
                build.progress.complete(vertex.digest, isCached: true)
            }
        }
        return plans.map(\.tree)
    }

    private func plan(_ reference: BuildReference, platform: String) async throws -> Plan {
        func solved() async throws -> Plan {
            Plan(tree: Build.Tree(platform: platform, reference: reference, tree: try await build.tree(of: reference)))
        }
        guard let graph = build.graph(of: reference), let target = graph.target else { return try await solved() }
        // A remote cache may have the result of a merge without those of its inputs.
        let rebase = build.imports.isEmpty ? self.rebase(of: target, in: graph) : nil
        guard rebase != nil || !build.imports.isEmpty && graph.vertex(target.vertex)?.source == nil else {
            return try await solved()
        }
        let request = SolverShell.LazyRequest(vertex: rebase?.base.digest ?? target.vertex, host: host)
        await node.solver.setLazyRequest(request, of: target, for: build.id)
        do {
            let plan = try await solved()
            await node.solver.setLazyRequest(nil, of: target, for: build.id)
            return plan
        } catch let download as PostponedDownload {
            let empty = Assignment.Input(chain: .scratch, holders: [node.dialer.selfID])
            var plan = Plan(tree: Build.Tree(platform: platform, reference: reference, tree: empty), download: download)
            if let rebase {
                try await add(rebase, to: &plan)
            } else {
                await add(hit: download, of: target, to: &plan)
            }
            return plan.tree.unpulled.isEmpty ? try await solved() : plan
        }
    }

    /// Finds the image at the bottom of a target's merges; nil unless it is in the registry and nothing else uses it.
    private func rebase(of target: Edge, in graph: DefinitionGraph) -> Rebase? {
        var merges: [(vertex: Digest, added: [Edge])] = []
        var lowest = graph.vertex(target.vertex)
        while let vertex = lowest, case .merge(let merge)? = vertex.operation.op {
            let indices = merge.inputs.map { Int($0.input) }
            guard let first = indices.first, indices.allSatisfy(vertex.inputs.indices.contains) else { return nil }
            merges.append((vertex.digest, indices.dropFirst().map { vertex.inputs[$0] }))
            lowest = graph.vertex(vertex.inputs[first].vertex)
        }
        guard let base = lowest, !base.metadata.ignoreCache, let name = base.source?.imageName,
            let reference = try? Reference(parsing: name), reference.host == host,
            graph.vertices.flatMap(\.inputs).count(where: { $0.vertex == base.digest }) <= 1
        else { return nil }
        return Rebase(base: base, reference: reference, merges: merges.reversed())
    }

    /// Stacks the merged inputs on the unpulled base, as the merges would; adds no unpulled layers if that fails.
    private func add(_ rebase: Rebase, to plan: inout Plan) async throws {
        guard let attributes = try? ImageAttributes(attributes: rebase.base.source?.attrs ?? [:]),
            let base = try? await node.metadata.images.unpulled(
                rebase.reference, platform: rebase.base.platform ?? .host, attributes: attributes,
                credentials: credentials)
        else { return }
        let (reference, incidents) = (plan.tree.reference, node.integrity.incidents)
        let inputs: [[Assignment.Input]] = try await rebase.merges.map(\.added).concurrentMap { edges in
            try await edges.concurrentMap { try await build.tree(of: reference, edge: $0) }
        }
        var layers = base.layers
        plan.results[rebase.base.digest] = VertexResult(outputs: [base], holders: [])
        for (merge, trees) in zip(rebase.merges, inputs) {
            for tree in trees {
                let pull = try? await TransferStats.counting {
                    try await node.fetcher.hold(SnapshotSelection(tree: tree), in: held)
                }
                guard let (_, moved) = pull else { return }
                build.progress.addExport(moved)
                layers += tree.chain.layers
            }
            plan.results[merge.vertex] = VertexResult(outputs: [LayerChain(layers)], holders: [])
        }
        // A merge combines layers at the limit, and a holder that sent corrupt data may have revoked an input.
        guard layers.count < SnapshotStore.layersMax, node.integrity.incidents == incidents else { return }
        plan.tree.unpulled = base.layers
        plan.tree.tree.chain = LayerChain(Array(layers.dropFirst(base.layers.count)))
    }

    /// Adds the layers of a remote cache hit as unpulled ones, if the registry still has all their blobs.
    private func add(hit download: PostponedDownload, of target: Edge, to plan: inout Plan) async {
        guard let cache = download.cache else { return }
        let (show, credentials) = (build.progress.reporter(for: target.vertex), credentials)
        for imports in build.imports {
            let found = try? await imports.unpulled(download.vertex, output: target.output, in: cache, progress: show)
            guard let (chain, lineage) = found else { continue }
            let present = await chain.layers.compactMap(\.blob).concurrentMap(limit: ImageLoader.parallelMax) {
                await node.metadata.images.isAtOrigin($0, credentials: credentials)
            }
            guard !present.contains(false) else { return }
            let outputs = [LayerChain?](repeating: nil, count: target.output) + [chain]
            plan.results[target.vertex] = VertexResult(outputs: outputs, holders: [], lineage: lineage)
            plan.tree.unpulled = chain.layers
            return
        }
    }
}
