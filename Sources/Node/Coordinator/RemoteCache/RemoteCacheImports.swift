internal import Admission
internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import ImageSource
internal import Interfaces
internal import OCI
internal import Registry
internal import RemoteCache
internal import Solver
internal import Synchronization
internal import Tasks

/// The remote caches that a build imports (`--cache-from`).
///
/// Looks results up in them and loads those that are needed.
actor RemoteCacheImports {
    struct Cache: Sendable {
        /// The backend's name.
        let backend: String
        let reader: any CacheReader
        let access: BlobAccess
        let source: RemoteSource
        let found: ImportedCache
        /// The creation time of each snapshot's top layer, by the snapshot's name.
        let times: [Digest: Int64]
        /// Fulfilled when a request to the backend has used up its retries; the build then waits for it no more.
        let outage: Promise<Void>

        var isAvailable: Bool { outage.outcome == nil }

        init(
            backend: String, reader: any CacheReader, access: BlobAccess, source: RemoteSource, found: ImportedCache,
            outage: Promise<Void>
        ) {
            self.outage = outage
            self.backend = backend
            self.reader = reader
            self.access = access
            self.source = source
            self.found = found
            var times: [Digest: Int64] = [:]
            for record in found.config.records.indices {
                for result in found.results(ofRecord: record) {
                    guard let created = result.created, let name = Self.names(of: result.layers).last else { continue }
                    times[name] = min(created, times[name] ?? .max)
                }
            }
            self.times = times
        }

        /// Runs requests to the backend, and notes an outage.
        func request<Value>(_ body: () async throws -> Value) async throws -> Value {
            do { return try await body() } catch {
                if (error as? RegistryError)?.isTransient ?? (error as? RemoteCacheError)?.isTransient ?? false {
                    outage.fulfil(())
                }
                throw error
            }
        }

        /// A name for the snapshot up to each layer.
        static func names(of layers: [Descriptor]) -> [Digest] {
            layers.reduce(into: []) { names, layer in
                names.append(Digest.of((names.last?.bytes ?? []) + layer.digest.bytes))
            }
        }
    }

    /// A snapshot that a cache has; its blobs are still in the backend.
    struct Offer: Sendable {
        let cache: Cache
        /// The blobs with their diff ids, lowest first.
        let layers: [(Descriptor, Digest)]
        /// The creation time of each layer.
        let times: [Int64?]
        /// The end of the step, which is later than the top layer's time if the step's own layer is empty.
        let created: Int64?

        var blobs: [Descriptor] { layers.map(\.0) }
        var diffIDs: [Digest] { layers.map(\.1) }

        /// The access mark of the snapshot once it is loaded; secret if it has a stored layer that the cache only names.
        var mark: AccessMark {
            get async {
                guard !cache.reader.hasUsedForeignCredentials, await cache.access.hasSupplied(layers: layers) else {
                    return .secret
                }
                return await cache.source.mark
            }
        }
    }

    /// The timeout of a whole build's wait for its sources, and the polling interval.
    private static let sourcesTimeout = Duration.seconds(60)
    private static let sourcesPollInterval = Duration.milliseconds(250)

    /// The most blobs that are checked at once for one result.
    private static let checksMax = 4

    /// The backends, each with the memory of its documents.
    private let options: [(option: CacheOption, memory: Charge)]
    private let backends: CacheBackends
    private let keys: VertexKeys
    private let loader: ImageLoader
    private let fetcher: LayerFetcher
    private let invalidations: Invalidations
    private let importer: BuildIdentity
    private let progress: BuildProgress
    /// Whether hits are always loaded, because this cluster's cache outlasts the job and may be replacing these.
    private let storesHits: Bool
    /// The caches of all backends, once they were read.
    private let caches = Promise<[Cache]>()
    private var offers: [VertexID: [Int: Offer]] = [:]
    /// The runs that the offered results derive from.
    private var lineages: [VertexID: Lineage] = [:]
    /// The caches of the lazy layers that were handed out, by the layers' ids.
    private(set) var lazySources: [Digest: BlobAccess] = [:]
    /// Set when the first step waits for sources.
    private var sourcesDeadline: ContinuousClock.Instant?
    /// The vertices whose offered result could not be loaded; they run instead.
    private var failed: Set<VertexID> = []
    /// For each cache, the vertices matched so far; a lookup needs only the matches of its inputs.
    private var lookups: [CacheLookup] = []
    private let matched = Mutex<[VertexID: CacheKey]>([:])
    /// The vertices that a cache has a record but no result of, with the runs whose files they read.
    private var knownOnly: [VertexID: Lineage] = [:]
    /// The last computed set of needed vertices, with the request and failure counts at that time.
    private var wanted: (requests: Int, failures: Int, vertices: Set<VertexID>)?

    init(_ options: [CacheOption], for build: Build) {
        let node = build.node
        let share = node.shares.share(of: .requestBytes, for: build.request.identity)
        self.options = options.map { ($0, share.charge()) }
        backends = build.cacheBackends
        keys = build.keys
        loader = node.exports.runner.loader
        fetcher = node.fetcher
        invalidations = node.solver.records.invalidations
        progress = build.progress
        importer = build.request.identity
        let isLasting = node.solver.records.bucket != nil || !node.dialer.livePeerIDs.isEmpty
        storesHits = isLasting && build.request.cacheExports.isEmpty
    }

    /// The vertices whose inputs need not be matched again while they have these keys.
    nonisolated var matchedVertices: [VertexID: CacheKey] { matched.withLock(\.self) }

    /// Whether the backends have been read.
    nonisolated var isRead: Bool { caches.outcome != nil }

    /// The sources to which the build has proved its access by reading a cache; without `waiting`, only so far.
    ///
    /// A cache without records proves nothing: any JSON object parses as one, also an error that has status 200.
    nonisolated func provenSources(waiting: Bool) async -> [SourceID] {
        guard waiting || isRead else { return [] }
        return ((try? await caches.value) ?? []).filter { !$0.found.config.records.isEmpty }.compactMap(\.source.proof)
    }

    /// Ends the wait for backends that have not been read, treating them as empty, and returns the memory of all.
    nonisolated func close() {
        caches.fulfil([])
        for (_, memory) in options { memory.end() }
    }

    /// Reads the backends' manifests.
    ///
    /// A failure is shown as an error, and the build continues without that backend.
    func read() async {
        let found = await options.concurrentMap { [progress, backends, loader] entry -> [Cache] in
            let (option, memory) = entry
            let name = option.attributes["ref"] ?? option.attributes["src"] ?? option.type
            let found = try? await progress.around("importing cache manifest from \(name)") { _ in
                let target = try CacheTarget(importing: option)
                for warning in target.warnings { progress.warn("checking cache imports", warning) }
                let reader = try backends.reader(of: target)
                let access = backends.access(to: reader, of: target, loader: loader)
                let (source, outage) = (RemoteSource(cache: target, backends), Promise<Void>())
                return try await DocumentMemory.charging(memory) { try await reader.caches() }.map {
                    Cache(backend: name, reader: reader, access: access, source: source, found: $0, outage: outage)
                }
            }
            if found == nil { memory.end() }
            return found ?? []
        }
        caches.fulfil(found.flatMap(\.self))
    }

    /// Looks up the last vertex of `lineage`, whose key is `key`.
    ///
    /// `lineage` has the vertex's dependencies that are not matched yet. A result is skipped if it derives from a step
    /// that was refreshed since, if it may be revoked, if `admits` rejects its runs, or if it has expired.
    func offer(
        _ lineage: [Solver.View], key: CacheKey, admits: @Sendable (Lineage) async -> Bool,
        hasExpired: @Sendable (Lineage, _ created: Int64?) async -> Bool
    ) async -> RemoteCacheHit? {
        guard let wanted = lineage.last, !wanted.inputs.isEmpty, !failed.contains(wanted.id),
            let caches = try? await caches.value, !caches.isEmpty
        else { return nil }
        await match(lineage, key: key, in: caches)
        knownOnly[wanted.id] = nil
        for (cache, lookup) in zip(caches, lookups) {
            guard let match = lookup.vertices[wanted.id], !wanted.wantedOutputs.isEmpty,
                wanted.wantedOutputs.allSatisfy({ match.records[$0]?.isEmpty == false }), await admits(match.lineage)
            else { continue }
            let found = Self.offers(of: wanted, in: cache, lookup)
            guard found.count == wanted.wantedOutputs.count else {
                knownOnly[wanted.id] = knownOnly[wanted.id] ?? match.reads
                continue
            }
            let created = found.values.compactMap(\.created).max()
            let table = invalidations.table
            guard var current = match.lineage.current(in: table, scope: importer.scope, created: created),
                !table.mayBeRevoked(remoteResultFrom: created ?? 0, in: importer.scope),
                table.isValid(current, in: importer.scope), await !hasExpired(current, created)
            else { continue }
            current.markOrigin(importer, at: UnixTime.now(), after: table.revocationGeneration)
            // A remote cache does not say who wrote it, so it may have been any build that is revoked later.
            let now: UInt32 = UInt32(clamping: UnixTime.seconds)
            let made: UInt32 = min(now, UInt32(clamping: (created ?? 0) / 1_000_000_000))
            current.add(ProducerSet([ProducerSet.Entry(seconds: made...now)]), after: table.revocationGeneration)
            offers[wanted.id] = found
            lineages[wanted.id] = current
            let hasInput = { (edge: LiveEdge) in
                lookup.records(of: edge).contains { Self.offer($0, in: cache) != nil }
            }
            var offer = RemoteCacheHit(
                place: cache.backend, bytes: ownBytes(of: found.values.map(\.layers)),
                cachedInputs: Set(wanted.inputs.filter { !failed.contains($0.vertex) && hasInput($0) }))
            offer.reads = match.reads
            return offer
        }
        return nil
    }

    /// Matches the last vertex of `lineage`, and its dependencies that are new or have a new key.
    private func match(_ lineage: [Solver.View], key: CacheKey, in caches: [Cache]) async {
        if lookups.isEmpty { lookups = caches.map { CacheLookup($0.found) } }
        let views = Dictionary(lineage.map { ($0.id, $0) }) { first, _ in first }
        let held = LayerPins(loader.snapshots)
        defer { held.release() }
        for view in lineage {
            let isLast = view.id == lineage.last?.id
            guard isLast || view.key == nil || matched.withLock({ $0[view.id] }) != view.key else { continue }
            var known = await keys.keys(of: view, among: views)
            // The files that a step reads are fetched from other nodes only if a cache has that operation at all.
            if lookups.contains(where: { lookup in
                known.operations.contains { lookup.matches.has($0.record(output: 0)) }
            }) {
                known = await keys.keys(of: view, among: views) { [fetcher] in try? await fetcher.hold($0, in: held) }
            }
            for index in lookups.indices { lookups[index].add(view, key: isLast ? key : view.key, known) }
            matched.withLock { $0[view.id] = view.key }
        }
    }

    /// The bytes to download for the top layers of the snapshots, which are the layers that the step adds.
    private func ownBytes(of trees: [[(Descriptor, Digest)]]) -> Int64 {
        var own: [Digest: Int64] = [:]
        for layers in trees {
            guard let top = layers.last?.0, loader.missing(layers).contains(top) else { continue }
            own[top.digest] = top.size
        }
        return own.values.reduce(0, &+)
    }

    /// Computes the keys of all vertices of a graph.
    private func known(_ graph: [Solver.View]) async -> [(view: Solver.View, keys: VertexKeys.Keys)] {
        let views = Dictionary(graph.map { ($0.id, $0) }) { first, _ in first }
        var known: [(view: Solver.View, keys: VertexKeys.Keys)] = []
        for view in graph { known.append((view, await keys.keys(of: view, among: views))) }
        return known
    }

    /// For a vertex that a cache has a record but no result of, the runs whose files it read; otherwise nil.
    func reads(ofKnown id: VertexID) -> Lineage? { knownOnly[id] }

    /// Checks whether caches have the results of all dependents of a vertex, so that its own result is not needed.
    ///
    /// Inline and `mode=min` caches have records of other stages' steps, but no results. `graph` returns the current
    /// vertices of all builds. It is polled until the sources of `build` are read, and called again after further
    /// requests.
    ///
    /// - Returns: the runs whose files the vertex read according to the cache; nil if its result is needed.
    func spares(
        _ id: VertexID, for build: BuildID, after requests: Int, in graph: @Sendable () async -> [Solver.View]
    ) async -> Lineage? {
        guard let reads = knownOnly[id], let caches = try? await caches.value else { return nil }
        if let wanted, wanted.requests == requests, wanted.failures == failed.count {
            return wanted.vertices.contains(id) ? nil : reads
        }
        var views = await graph()
        // Only this build's sources are waited for.
        while views.contains(where: { $0.isUnreadSource && $0.builds.contains(build) }) {
            let deadline = sourcesDeadline ?? ContinuousClock.now + Self.sourcesTimeout
            sourcesDeadline = deadline
            guard ContinuousClock.now < deadline, (try? await Task.sleep(for: Self.sourcesPollInterval)) != nil else {
                return nil
            }
            views = await graph()
        }
        guard !views.contains(where: \.isUnreadSource) else { return nil }
        let failures = failed.count
        let found = wanted(of: await known(views), from: caches)
        wanted = (requests, failures, found)
        return found.contains(id) ? nil : reads
    }

    /// The vertices whose results are needed for the builds' targets, given the results that the caches have.
    private func wanted(
        of known: [(view: Solver.View, keys: VertexKeys.Keys)], from caches: [Cache]
    ) -> Set<VertexID> {
        let lookups = caches.map { Self.lookup(known, in: $0) }
        var wanted = Set(known.filter(\.view.isTarget).map(\.view.id))
        for (view, _) in known.reversed() where view.result == nil && wanted.contains(view.id) {
            let isAvailable = zip(caches, lookups).contains {
                Self.offers(of: view, in: $0, $1).count == view.wantedOutputs.count
            }
            if !isAvailable || failed.contains(view.id) { wanted.formUnion(view.inputs.map(\.vertex)) }
        }
        return wanted
    }

    /// Matches a whole graph against a cache.
    private static func lookup(_ known: [(view: Solver.View, keys: VertexKeys.Keys)], in cache: Cache) -> CacheLookup {
        known.reduce(into: CacheLookup(cache.found)) { $0.add($1.view, key: nil, $1.keys) }
    }

    /// The requested outputs of a vertex that a cache has.
    private static func offers(of view: Solver.View, in cache: Cache, _ lookup: CacheLookup) -> [Int: Offer] {
        var found: [Int: Offer] = [:]
        for output in view.wantedOutputs {
            let records = lookup.records(of: LiveEdge(vertex: view.id, output: output))
            found[output] = records.sorted().lazy.compactMap { offer($0, in: cache) }.first
        }
        return found
    }

    /// The newest result of a record whose layers all have diff ids; nil during an outage.
    private static func offer(_ record: Int, in cache: Cache) -> Offer? {
        for result in cache.isAvailable ? cache.found.results(ofRecord: record) : [] {
            let layers = result.layers.compactMap { blob in blob.diffID.map { (blob, $0) } }
            guard layers.count == result.layers.count else { continue }
            let times = zip(result.layers, Cache.names(of: result.layers)).map { cache.times[$1] ?? $0.created }
            return Offer(cache: cache, layers: layers, times: times, created: result.created)
        }
        return nil
    }

    /// Returns the imported results of vertices that the build has no result of, so that they can be re-exported
    /// without loading them.
    ///
    /// It also passes the content digests of their inputs to `VertexKeys`, because no node has those files.
    func results(in graph: [Solver.View]) async -> [VertexID: VertexResult] {
        guard let caches = try? await caches.value, !caches.isEmpty else { return [:] }
        let known = await self.known(graph)
        var results: [VertexID: VertexResult] = [:]
        var seen: Set<VertexID> = []
        for cache in caches {
            let lookup = Self.lookup(known, in: cache)
            for (view, keys) in known where !view.inputs.isEmpty && !seen.contains(view.id) {
                let records = view.wantedOutputs.flatMap { lookup.records(of: LiveEdge(vertex: view.id, output: $0)) }
                let found = Self.offers(of: view, in: cache, lookup)
                // A step that ran may have produced a different result.
                guard !records.isEmpty, view.result == nil || view.isMade(of: found.mapValues(\.diffIDs)) else {
                    continue
                }
                seen.insert(view.id)
                await self.keys.learn(
                    lookup.matches.contents(of: records, inputs: keys.operations.first?.inputs ?? []), of: view.id)
                guard view.result == nil, !found.isEmpty, !failed.contains(view.id),
                    !invalidations.table.mayBeRevoked(
                        remoteResultFrom: found.values.compactMap(\.created).max() ?? 0, in: importer.scope)
                else { continue }
                offers[view.id] = found
                results[view.id] = try? lazyResult(of: view.id)
            }
        }
        return results
    }

    /// Checks for a dry run that `load` would find all blobs, by reading their first bytes.
    ///
    /// - Returns: a lazy result with its backend's name; nil if a blob is unavailable.
    func checkLoad(_ id: VertexID) async -> (result: VertexResult, backend: String)? {
        guard let outputs = offers[id], let backend = outputs.values.first?.cache.backend else { return nil }
        for offer in outputs.values {
            // A scope may have to prove its access to blobs that the node has.
            let blobs = importer.scope.isRoot ? loader.missing(offer.layers) : offer.blobs
            let found = await blobs.concurrentMap(limit: Self.checksMax) { await Self.has($0, offer.cache) }
            guard !found.contains(false) else {
                failed.insert(id)
                return nil
            }
        }
        return try? (lazyResult(of: id), backend)
    }

    private static func has(_ blob: Descriptor, _ cache: Cache) async -> Bool {
        guard cache.isAvailable else { return false }
        let firstBytes = Promise<Void>()
        try? await cache.request {
            try await cache.reader.read(blob) { _ in
                firstBytes.fulfil(())
                throw CancellationError()
            }
        }
        return firstBytes.outcome != nil
    }

    private func lazyResult(of id: VertexID) throws -> VertexResult {
        let outputs = offers[id] ?? [:]
        var chains = [LayerChain?](repeating: nil, count: (outputs.keys.max() ?? 0) + 1)
        for (output, offer) in outputs {
            let chain = try loader.lazyLayers(offer.layers, from: offer.cache.reader).created(at: offer.times)
            for layer in chain.layers { lazySources[layer.id] = offer.cache.access }
            chains[output] = chain
        }
        return VertexResult(outputs: chains, holders: [], lineage: lineages[id] ?? Lineage())
    }

    /// Returns an offered result with lazy layers, and its backend's name; nil if it should be loaded.
    ///
    /// A scoped build still downloads the blobs that it has no proof of.
    func describe(
        _ id: VertexID, progress show: @escaping OperationContext.Progress
    ) async throws -> (result: VertexResult, backend: String)? {
        guard let outputs = offers[id]?.values, let cache = outputs.first?.cache, cache.isAvailable,
            !failed.contains(id), !storesHits
        else { return nil }
        var result = try lazyResult(of: id)
        for offer in outputs {
            do {
                try await cache.request { try await cache.access.require(layers: offer.layers, progress: show) }
            } catch {
                if !cache.isAvailable { warn(error, of: "a step", in: cache, otherwise: "the step runs instead") }
                throw error
            }
        }
        // A result that needs no download is loaded, so that later builds find its record.
        guard outputs.contains(where: { !loader.missing($0.layers).isEmpty }) else { return nil }
        let lacking = await outputs.flatMap(\.blobs).concurrentMap(limit: Self.checksMax) {
            await cache.access.lacks($0)
        }
        guard !lacking.contains(true) else { return nil }
        for offer in outputs { result.lineage.add(await offer.mark) }
        return (result, cache.backend)
    }

    /// Loads an offered result to this node.
    ///
    /// - Returns: the result, its backend's name and the downloaded bytes; nil, with a warning to the client, if
    ///   loading fails.
    func load(
        _ id: VertexID, name: String, at node: PeerID, otherwise: String = "the step runs instead",
        progress show: @escaping OperationContext.Progress
    ) async -> (result: VertexResult, backend: String, bytes: Int64)? {
        guard let outputs = offers[id], let cache = outputs.values.first?.cache else { return nil }
        guard cache.isAvailable else {
            failed.insert(id)
            return nil
        }
        var bytes: Int64 = 0
        var lineage = lineages[id] ?? Lineage()
        do {
            var chains = [LayerChain?](repeating: nil, count: (outputs.keys.max() ?? 0) + 1)
            for (output, offer) in outputs.sorted(by: { $0.key < $1.key }) {
                for blob in loader.missing(offer.layers) { bytes &+= blob.size }
                // The check whether the cache is public runs during the download.
                async let mark = offer.cache.source.mark
                let chain = try await cache.request { try await cache.access.load(offer.layers, progress: show) }
                chains[output] = chain.created(at: offer.times)
                lineage.add(await mark.union(offer.mark))
            }
            return (VertexResult(outputs: chains, holders: [.node(node)], lineage: lineage), cache.backend, bytes)
        } catch {
            failed.insert(id)
            warn(error, of: name, in: cache, otherwise: otherwise)
            return nil
        }
    }

    private func warn(_ error: any Error, of name: String, in cache: Cache, otherwise: String) {
        guard !Task.isCancelled else { return }
        progress.warn(
            "loading the cached result of \(name)",
            "cannot load from the cache \(cache.backend) the result of \(name): \(error); \(otherwise)"
                + (cache.isAvailable ? "" : ", and the build continues without this cache"))
    }
}
