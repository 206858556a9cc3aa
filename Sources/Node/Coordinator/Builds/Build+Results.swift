internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import Execution
internal import Exporters
internal import ImageSource
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Snapshots
internal import Solver
internal import Tasks

/// Fetches a build's results to its coordinator, for exports and for reads by frontends and clients.
extension Build {
    /// One platform's result, whose layers may be on other nodes.
    struct Tree: Sendable {
        /// Empty for a single-platform result.
        var platform: String
        var reference: BuildReference
        var tree: Assignment.Input
        /// Its attestations.
        var statements: [StatementDraft] = []
    }

    /// Solves a result and returns one tree per platform, in the requested order.
    func trees(of result: BuildResult, lazily: Bool) async throws -> [Tree] {
        // Evaluated first, so that a scanner's failure is not reported as an exporter's.
        if !result.attestations.isEmpty { try await evaluateAll(result) }
        switch result.references {
        case .none: return []
        case .single(let reference):
            return [Tree(platform: "", reference: reference, tree: try await tree(of: reference, lazily: lazily))]
        case .platforms(let references):
            let trees = try await references.concurrentMap { entry in
                Tree(
                    platform: entry.key, reference: entry.value,
                    tree: try await self.tree(of: entry.value, lazily: lazily))
            }
            let order = (try? ResultPlatforms(result.metadata).entries.map(\.id)) ?? []
            let rank = { (tree: Tree) in (order.firstIndex(of: tree.platform) ?? .max, tree.platform) }
            return trees.sorted { rank($0) < rank($1) }
        }
    }

    /// Runs an export of solved trees, and repeats it if it needs the files of lazy layers or finds corrupt data.
    func exporting<Value>(
        _ trees: [Tree], of result: BuildResult, _ export: ([Tree], _ isAfterCorruption: Bool) async throws -> Value
    ) async throws -> Value {
        try await CorruptDataError.retrying { isRetry in
            if !isRetry {
                do { return try await export(trees, false) } catch is LazyLayerError { try Task.checkCancellation() }
            }
            return try await export(self.trees(of: result, lazily: false), isRetry)
        }
    }

    /// Returns this node's runner of exports, with the build's access to the blobs of these layers that are lazy.
    func exportRunner(for layers: [LayerDescriptor]) async -> ExportRunner {
        var runner = node.exports.runner
        let metadata = node.metadata.serving(request.identity)
        for layer in layers where layer.isLazy {
            guard let blob = layer.blob else { continue }
            var sources: [BlobAccess?] = []
            for imports in imports { sources.append(await imports.lazySources[layer.id]) }
            sources.append(
                metadata.images.access(toOriginOf: blob, credentials: metadata.credentials(of: request.session)))
            runner.lazySources[blob.digest] = sources.compactMap(\.self)
        }
        return runner
    }

    /// Fetches all but the lazy layers of the trees to this node, where `held` pins them.
    func fetch(_ trees: [Tree], in held: LayerPins) async throws -> [Tree] {
        var local: [Tree] = []
        for var tree in trees {
            if tree.tree.chain.isLazy {
                let stored = tree.tree.chain.withoutLazyLayers
                guard (try? await pull(.init(chain: stored, holders: tree.tree.holders), in: held)) != nil else {
                    throw LazyLayerError()
                }
                // A holder that sent corrupt data may have revoked a part of this result.
                try await checkCurrent([tree])
            } else {
                tree.tree.chain = try await localTree(of: tree.reference, in: held)
            }
            tree.tree.holders = [.node(node.dialer.selfID)]
            local.append(tree)
        }
        return local
    }

    /// Throws `CorruptDataError` if a tree is no longer the result of its reference, as after a revocation.
    func checkCurrent(_ trees: [Tree]) async throws {
        for known in trees {
            let current = try await tree(of: known.reference, lazily: true)
            guard current.chain.id == known.tree.chain.id else { throw CorruptDataError() }
        }
    }

    /// Runs all steps that the result and its attestations need, without fetching layers.
    func evaluateAll(_ result: BuildResult) async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            for reference in result.allReferences { group.addTask { try await self.evaluate(reference) } }
            try await group.waitForAll()
        }
    }

    /// Solves a reference and fetches all its layers to this node, where `held` pins them.
    func localTree(of reference: BuildReference, in held: LayerPins) async throws -> LayerChain {
        for _ in 0..<Solver.resultsLostMax {
            let incidents = node.integrity.incidents
            try await node.integrity.waitForRepairs()
            let tree = try await tree(of: reference)
            if request.isDryRun, tree.holders.isEmpty { throw await node.solver.refusal() }
            if held.hold(tree.chain.layers.map(\.id)) { return tree.chain }
            do {
                try await pull(tree, in: held)
                // A holder that sent corrupt data may have revoked this result.
                guard node.integrity.incidents == incidents else { continue }
                if let graph = graph(of: reference), let target = graph.target {
                    await node.solver.adopt(target, for: id, name: graph.vertex(target.vertex)?.name ?? "")
                }
                return tree.chain
            } catch let error as LayersUnavailable {
                // The holder died after the lookup: find another holder, or build the result again.
                node.logger.warning("a result was lost; looking it up again", metadata: ["error": "\(error)"])
                guard let target = graph(of: reference)?.target else { throw error }
                await node.solver.resultLost(target, for: id)
            }
        }
        throw BuildError("the nodes that held the result of this build are gone; rerun the build")
    }

    private func pull(_ tree: Assignment.Input, in held: LayerPins) async throws {
        let (_, moved) = try await CoordinatorDiskFullError.explaining("the build's result", at: node.snapshots.root) {
            try await TransferStats.counting { try await node.fetcher.hold(SnapshotSelection(tree: tree), in: held) }
        }
        progress.addExport(moved)
    }

    // MARK: Reading

    /// Like `localTree`, for a frontend or client, whose later definitions may contain what it reads.
    func readTree(of reference: BuildReference, in held: LayerPins) async throws -> LayerChain {
        if let target = graph(of: reference)?.target {
            await node.solver.noteAccess(of: id) { $0.readVertices.insert(target.vertex) }
        }
        return try await localTree(of: reference, in: held)
    }

    func readFile(_ reference: BuildReference, path: String, range: Range<Int64>?) async throws -> [UInt8] {
        try await reading(reference) { try $0.readFile(path, range: range, of: $1) }
    }

    func stat(_ reference: BuildReference, path: String) async throws -> FileStat {
        try await reading(reference) { try $0.stat(path, of: $1) }
    }

    func readDirectory(_ reference: BuildReference, path: String, pattern: String?) async throws -> [FileStat] {
        try await reading(reference) { try $0.list(path, pattern: pattern, of: $1) }
    }

    /// Runs `body` while the layers of a reference are pinned on this node.
    func reading<Value>(
        _ reference: BuildReference, _ body: (ResultReader, LayerChain) throws -> Value
    ) async throws -> Value {
        let held = LayerPins(node.snapshots)
        defer { held.release() }
        return try await CorruptDataError.retrying { _ in
            let chain = try await DiskWrite.charging(diskAccount) { try await readTree(of: reference, in: held) }
            return try await node.integrity.checking {
                try await Computation.run(for: diskAccount) { try body(ResultReader(snapshots: node.snapshots), chain) }
            }
        }
    }
}

extension BuildResult {
    /// Returns the reference for a platform id; nil if there is none or it is scratch.
    func nonEmptyReference(for platform: String) -> BuildReference? {
        switch references {
        case .none: nil
        case .single(let reference): reference.isScratch ? nil : reference
        case .platforms(let all): all[platform].flatMap { $0.isScratch ? nil : $0 }
        }
    }
}
