internal import Admission
internal import CacheMap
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
internal import Registry
internal import RemoteCache
internal import Scheduler
internal import Snapshots
internal import Solver
internal import Tasks

/// All remote cache exports of a build: each `--cache-to`, in order.
struct RemoteCacheExports: Sendable {
    let build: Build
    private let destinations: [CacheDestination]
    private var node: Coordinator { build.node }

    /// Validates the options before any export runs.
    init(build: Build) throws {
        self.build = build
        destinations = try build.request.cacheExports.compactMap { option in
            do {
                let destination = try CacheDestination(option)
                try build.cacheBackends.rejectOwnHost(in: destination.target)
                return destination
            } catch {
                guard CacheTarget.ignoresErrors(option) else { throw error }
                build.progress.warn("ignoring a failed cache export", "the cache will not be exported: \(error)")
                return nil
            }
        }
        for warning in destinations.flatMap(\.target.warnings) {
            build.progress.warn("checking cache exports", warning)
        }
    }

    /// Adds the inline cache records to the result's metadata, if the client requested them.
    func inlining(_ result: BuildResult, of trees: [Build.Tree]) async throws -> BuildResult {
        guard destinations.contains(where: \.isInline) else { return result }
        var result = result
        for tree in trees {
            let records = try await build.progress.around("preparing layers for inline cache") { _ in
                try await inlineRecords(of: tree)
            }
            guard let records else { continue }
            let key = ExportInput.inlineCacheKey
            result.metadata[tree.platform.isEmpty ? key : "\(key)/\(tree.platform)"] = records
        }
        return result
    }

    /// Writes the caches after the result was exported, and returns the additions to the exporter response.
    ///
    /// With `ignore-error=true`, a failure is only a warning.
    func run(_ result: BuildResult) async throws -> [String: String] {
        var response: [String: String] = [:]
        for destination in destinations where !destination.isInline {
            // With BuildKit's single key, every directory would get the manifest of the last export.
            let ownKey =
                destinations.count > 1 ? destination.option.attributes["dest"].map { "cache.manifest:" + $0 } : nil
            if let ownKey { response[ownKey] = "" }
            do {
                let added = try await run(destination, result)
                response.merge(added) { $1 }
                if let ownKey { response[ownKey] = added["cache.manifest"] ?? "" }
            } catch {
                try Task.checkCancellation()
                guard destination.target.ignoresErrors else { throw error }
                build.progress.warn("ignoring a failed cache export", "the cache was not exported: \(error)")
            }
        }
        return response
    }

    private func run(_ destination: CacheDestination, _ result: BuildResult) async throws -> [String: String] {
        try await build.progress.around(destination.target.backend.exportTitle) { vertex in
            let charge = try await node.shares.share(of: .exports, for: build.request.identity)
                .waitForOne(showing: build.progress.reporter(for: vertex))
            defer { charge.end() }
            return try await build.exporting(build.trees(of: result, lazily: true), of: result) {
                trees, isAfterCorruption in
                let held = LayerPins(node.snapshots)
                defer { held.release() }
                // Replaces quarantined layers, which would otherwise be omitted.
                let trees = isAfterCorruption ? try await build.fetch(trees, in: held) : trees
                return try await write(trees, to: destination, progress: build.progress.reporter(for: vertex))
            }
        }
    }
}

/// Exports a build's results as one remote cache (`--cache-to`), or as an inline cache in the image.
extension RemoteCacheExports {
    /// A vertex with its keys and, if it is to be exported, its result.
    private struct Entry {
        var view: Solver.View
        var keys: VertexKeys.Keys
        var result: VertexResult?

        /// Takes the outputs of a result; without `everything`, only those that are a prefix of one of the trees.
        ///
        /// A prefix gets the layers of its tree, because only one of the two may be lazy.
        /// `timesAreUnique` is false if a step has several outputs, whose layers all have its time.
        mutating func take(_ found: VertexResult, from trees: [Build.Tree], everything: Bool, timesAreUnique: Bool) {
            result = found
            for case (let output, let chain?) in found.outputs.enumerated() {
                let tree = trees.map(\.tree).first { tree in
                    tree.chain.layers.starts(with: chain.layers) { Self.isSame($0, $1, byTime: timesAreUnique) }
                }
                guard let tree else {
                    if !everything { result?.outputs[output] = nil }
                    continue
                }
                guard !tree.chain.layers.map(\.id).starts(with: chain.layers.map(\.id)) else { continue }
                result?.outputs[output] = LayerChain(Array(tree.chain.layers.prefix(chain.layers.count)))
                result?.holders += tree.holders
            }
        }

        /// A lazy layer has no ID, and a step's has no diff ID; both have the nanosecond at which the step ended.
        private static func isSame(_ one: LayerDescriptor, _ other: LayerDescriptor, byTime: Bool) -> Bool {
            guard one.isLazy || other.isLazy else { return one.id == other.id }
            if let diffID = one.diffID, other.diffID != nil { return diffID == other.diffID }
            return byTime && one.created != nil && one.created == other.created
        }
    }

    /// Writes the records and layers of a result to a backend, and returns the additions to the exporter response.
    ///
    /// `mode=max` exports the results of all steps; `mode=min` only those whose layers are in the result. Each layer is
    /// uploaded by a node that holds it. Lazy layers pass through this node, and are read only if the backend lacks
    /// them.
    private func write(
        _ trees: [Build.Tree], to destination: CacheDestination, progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        guard let writer = try build.cacheBackends.writer(to: destination.target) else {
            throw BuildError("a cache of type \(destination.option.type) has no backend to write to")
        }
        guard !trees.flatMap(\.tree.chain.layers).contains(where: destination.needsFiles) else {
            throw LazyLayerError()
        }
        let preparing = "preparing build cache for export"
        progress(.started(preparing))
        let held = LayerPins(node.snapshots)
        defer { held.release() }
        var entries = try await entries(of: trees, everything: destination.target.mode == .max, in: held)
        await load(&entries, for: destination, in: held, progress)
        let wanted = Set(draft(entries) { $0.layers.map(\.id) }.config.layers.map(\.blob))
        progress(.done(preparing))
        let layers = Self.layers(of: entries).filter { wanted.contains($0.layer.id) }
        var blobs = try await upload(layers.filter { !$0.layer.isLazy }, to: destination, progress)
        blobs.merge(try await upload(lazy: layers.map(\.layer).filter(\.isLazy), of: trees, to: destination, progress))
        { $1 }
        // A holder that found corrupt data while it packed layers may have revoked some of these results.
        try await build.checkCurrent(trees)
        // A result with a missing layer is omitted.
        let config = draft(entries) { chain in
            let digests = chain.layers.compactMap { blobs[$0.id]?.digest }
            return digests.count == chain.layers.count ? digests : nil
        }.config
        try await build.request.session?.confirmPresence()
        return try await writer.finish(
            config,
            blobs: Dictionary(layers.compactMap { blobs[$0.layer.id] }.map { ($0.digest, $0) }) { first, _ in first })
    }

    /// The distinct layers of the results with their holders, sorted by id.
    private static func layers(of entries: [Entry]) -> [(layer: LayerDescriptor, holders: [Holder])] {
        var layers: [Digest: (layer: LayerDescriptor, holders: Set<Holder>)] = [:]
        for result in entries.compactMap(\.result) {
            for layer in result.outputs.layers {
                layers[layer.id, default: (layer, [])].holders.formUnion(result.holders)
            }
        }
        return layers.values.sorted { $0.layer.id < $1.layer.id }.map { ($0.layer, $0.holders.sorted()) }
    }

    // MARK: Lazy layers

    /// Uploads the lazy layers that the backend lacks, and returns the blobs of all that it then has.
    private func upload(
        lazy layers: [LayerDescriptor], of trees: [Build.Tree], to destination: CacheDestination,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        guard !layers.isEmpty else { return [:] }
        let request = CachePush.Request(
            build: build.request.identity, cache: destination.option, layers: layers, holders: [],
            session: build.request.session)
        let blobs = try await CachePush(node.exports, runner: build.exportRunner(for: layers)).run(
            request, progress: progress)
        let lost = Set(layers.map(\.id)).subtracting(blobs.keys)
        // The build's own result is worth running its steps.
        guard lost.isDisjoint(with: trees.flatMap(\.tree.chain.layers).map(\.id)) else { throw LazyLayerError() }
        if !lost.isEmpty {
            build.progress.warn(
                "re-exporting imported caches",
                "\(lost.count) layers of an imported cache are missing; their steps are exported without a result")
        }
        return blobs
    }

    /// Loads the imported results whose layers must be recompressed.
    ///
    /// A result that cannot be loaded is omitted.
    private func load(
        _ entries: inout [Entry], for destination: CacheDestination, in held: LayerPins,
        _ progress: @escaping OperationContext.Progress
    ) async {
        for index in entries.indices
        where entries[index].result?.outputs.layers.contains(where: destination.needsFiles) == true {
            let view = entries[index].view
            entries[index].result = nil
            for imports in build.imports {
                let loaded = await imports.load(
                    view.id, name: view.vertex.name, at: node.dialer.selfID, otherwise: "it is not re-exported",
                    progress: progress)
                guard let result = loaded?.result, held.hold(result.outputs.layers.map(\.id)) else { continue }
                entries[index].result = result
                break
            }
        }
    }

    // MARK: Inline cache

    /// Returns the records whose results are layers of the tree, as JSON for the image config; nil if there are none.
    private func inlineRecords(of tree: Build.Tree) async throws -> [UInt8]? {
        let image = tree.tree.chain.layers.map(\.id)
        // The image may be pushed by another node, so its layers are not fetched. The files that steps read are
        // fetched, so that every node writes the same records and the same image.
        let held = LayerPins(node.snapshots)
        defer { held.release() }
        let entries = try await entries(of: [tree], everything: false, in: held)
        var config = draft(entries) { $0.layers.map(\.id) }.config
        for index in config.records.indices {
            config.records[index].results = config.records[index].results.compactMap { result in
                let layers = config.chain(to: result.layer).map { config.layers[$0].blob }
                guard image.starts(with: layers) else { return nil }
                return CacheConfig.Result(layer: layers.count - 1, created: result.created)
            }
        }
        return config.records.contains { !$0.results.isEmpty } ? config.inlineRecords : nil
    }

    // MARK: Graph

    /// Returns the vertices that the trees depend on, inputs first, and fetches the files that they read.
    private func entries(of trees: [Build.Tree], everything: Bool, in held: LayerPins) async throws -> [Entry] {
        var views: [VertexID: Solver.View] = [:]
        var order: [VertexID] = []
        for tree in trees {
            guard let target = build.graph(of: tree.reference)?.target else { continue }
            for view in await node.solver.lineage(of: target.vertex, for: build.id)
            where views[view.id] == nil {
                views[view.id] = view
                order.append(view.id)
            }
            // The build has solved its target and no longer requests it.
            if let last = views.values.first(where: { $0.vertex.digest == target.vertex })?.id {
                views[last]?.wantedOutputs.insert(target.output)
            }
        }
        let secret = await node.solver.secretVertices(of: build.id)
        let used = Lineage(merging: order.compactMap { (views[$0]?.result ?? views[$0]?.lazyResult)?.lineage })
        for id in order {
            guard let view = views[id], view.result ?? view.lazyResult == nil, !view.inputs.isEmpty, let key = view.key
            else { continue }
            let records = node.solver.readable(
                in: build.request.identity.scope, by: [build.id], isSecret: secret.contains(id.digest))
            views[id]?.result = await records.find(key, queriesAll: true, preferring: used)?.result
        }
        var imported: [VertexID: VertexResult] = [:]
        for imports in build.imports {
            let results = await imports.results(in: order.compactMap { views[$0] })
            imported.merge(results) { first, _ in first }
        }
        if views.values.compactMap(\.result).contains(where: \.lineage.lacksRoot) {
            build.progress.warn(
                "exporting steps that ran without root",
                "the cache omits the steps from a failed call that needs root onwards, because a builder with root "
                    + "would give other files; remove that call, or build with root")
        }
        var entries: [Entry] = []
        let timesAreUnique = views.values.allSatisfy { $0.vertex.producedOutputs.count <= 1 }
        for view in order.compactMap({ views[$0] }) {
            var entry = Entry(view: view, keys: VertexKeys.Keys())
            // Without a key, the steps that follow it are left out too.
            if let result = view.result, result.lineage.lacksRoot { continue }
            if view.isExported, let result = view.result ?? view.lazyResult ?? imported[view.id] {
                entry.take(result, from: trees, everything: everything, timesAreUnique: timesAreUnique)
            }
            entry.keys = await build.keys.keys(of: view, among: views) { reading in
                try? await node.fetcher.hold(reading, in: held)
            }
            entries.append(entry)
        }
        return entries
    }

    /// Builds the records of all vertices; `blobs` maps a snapshot to its blobs.
    private func draft(_ entries: [Entry], blobs: (LayerChain) -> [Digest]?) -> CacheConfigBuilder {
        var draft = CacheConfigBuilder()
        var records: [LiveEdge: [Int]] = [:]
        for entry in entries {
            for output in entry.view.wantedOutputs.sorted() {
                var result: CacheConfigBuilder.Result?
                if let chain = entry.result?.input(output)?.chain, let layers = blobs(chain) {
                    result = CacheConfigBuilder.Result(blobs: layers, created: chain.layers.last?.created)
                }
                records[LiveEdge(vertex: entry.view.id, output: output)] = entry.keys.operations.compactMap {
                    key -> Int? in
                    let inputs = zip(entry.view.inputs, key.inputs).enumerated().map {
                        index, input -> [CacheConfig.Input] in
                        var links = (records[input.0] ?? []).map {
                            CacheConfig.Input(selector: input.1.selector?.description ?? "", link: $0)
                        }
                        for content in entry.keys.contents[index] ?? [] {
                            links.append(.init(link: draft.add(content)))
                        }
                        return links
                    }
                    // A record whose input has no portable key is useless to importers.
                    guard inputs.allSatisfy({ !$0.isEmpty }) else { return nil }
                    return draft.add(key.record(output: output), inputs: inputs, result: result)
                }
            }
        }
        return draft
    }
}

extension Solver.View {
    /// Whether its result may be exported; importers read sources themselves.
    fileprivate var isExported: Bool {
        !inputs.isEmpty && (!vertex.metadata.hasExportCache || vertex.metadata.exportCache.value)
    }
}

/// Uploads the layers of a cache export, each from a node that holds it.
extension RemoteCacheExports {
    private var pushes: CachePush { CachePush(node.exports) }

    /// Uploads the layers and returns their blobs.
    ///
    /// Layers that no node holds are omitted with a warning.
    private func upload(
        _ layers: [(layer: LayerDescriptor, holders: [Holder])], to destination: CacheDestination,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        let coordinator = node.dialer.selfID
        let backend = destination.target.backend
        let isCoordinatorOnly = backend.isClientDirectory || backend.isOnLoopback && !node.dialer.sharesLoopback
        let known = Dictionary(layers.map { ($0.layer.id, $0) }) { first, _ in first }
        let shares = UploadAssignment.assign(
            of: layers.map { layer, holders in
                let isHere = node.snapshots.contains(layer.id)
                return .init(
                    id: layer.id, bytes: layer.bytes,
                    holders: isHere || isCoordinatorOnly
                        ? [coordinator]
                        : holders.nodes.filter { $0 != coordinator && node.dialer.mayGetCredentials($0) })
            }, coordinator: coordinator)
        let written = try await shares.sorted { $0.key < $1.key }.concurrentMap { share in
            try await upload(share.value.compactMap { known[$0] }, from: share.key, to: destination.option, progress)
        }
        let blobs = Dictionary(written.joined().map { ($0.key, $0.value) }) { first, _ in first }
        let lost = known.keys.count { blobs[$0] == nil }
        if lost > 0 {
            build.progress.warn(
                "exporting layers to a cache",
                "\(lost) layers are no longer on any node; their steps are exported without a result")
        }
        return blobs
    }

    private func upload(
        _ share: [(layer: LayerDescriptor, holders: [Holder])], from holder: PeerID, to cache: CacheOption,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        var blobs: [Digest: Descriptor] = [:]
        var rest = share[...]
        while !rest.isEmpty {
            let part = rest.prefix(CachePush.layersMax)
            rest = rest.dropFirst(part.count)
            var holders: [Holder] = []
            for holder in part.flatMap(\.holders) where !holders.contains(holder) { holders.append(holder) }
            let request = CachePush.Request(
                build: build.request.identity, cache: cache, layers: part.map(\.layer), holders: holders,
                session: build.request.session)
            blobs.merge(try await upload(request, from: holder, progress)) { first, _ in first }
        }
        return blobs
    }

    /// Has a holder upload its share, and uploads the rest from this node.
    ///
    /// The holder may be lost, lack a layer or be unable to reach the backend. Blobs that this node cannot find
    /// afterwards are uploaded again, because `localhost` is another machine for the holder.
    private func upload(
        _ request: CachePush.Request, from holder: PeerID, _ progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        var blobs: [Digest: Descriptor] = [:]
        if holder != node.dialer.selfID {
            do {
                let written = try await pushes.push(request, at: holder, progress: progress)
                let there = try await pushes.present(Array(written.values), in: request)
                blobs = written.filter { there.contains($0.value.digest) }
            } catch {
                try Task.checkCancellation()
                node.logger.info(
                    "cache export at a holder failed; retrying on this node",
                    metadata: ["node": "\(node.dialer.name(of: holder))", "error": "\(error)"])
            }
        }
        var rest = request
        rest.layers.removeAll { blobs[$0.id] != nil }
        guard !rest.layers.isEmpty else { return blobs }
        return blobs.merging(try await pushes.run(rest, progress: progress)) { first, _ in first }
    }
}

/// One validated `--cache-to`.
struct CacheDestination: Sendable {
    let option: CacheOption
    let target: CacheTarget

    init(_ option: CacheOption) throws {
        self.option = option
        target = try CacheTarget(exporting: option)
    }

    /// Whether the records go into the image configs, with nothing written elsewhere.
    var isInline: Bool { target.backend == .inline }

    /// Whether a layer is lazy and must be recompressed.
    func needsFiles(of layer: LayerDescriptor) -> Bool {
        layer.isLazy && target.isCompressionForced
            && layer.blob.flatMap(LayerCompression.algorithm(of:)) != target.compression.algorithm
    }
}

extension CacheTarget.Backend {
    fileprivate var isClientDirectory: Bool { if case .directory = self { true } else { false } }

    fileprivate var isOnLoopback: Bool {
        switch self {
        case .registry(let reference, _): RegistryClient.isLoopback(reference.host)
        case .github(let place): RegistryClient.isLoopback(place.url)
        case .bucket(let place): place.endpoint.map(RegistryClient.isLoopback) ?? false
        case .directory, .inline: false
        }
    }

    /// The name of the export's vertex, as in BuildKit.
    fileprivate var exportTitle: String {
        switch self {
        case .registry: "exporting cache to registry"
        case .directory: "exporting cache to client directory"
        case .inline: "exporting inline cache"
        case .github: "exporting to GitHub Actions Cache"
        case .bucket: "exporting cache to Amazon S3"
        }
    }
}
