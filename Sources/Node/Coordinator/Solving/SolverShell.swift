package import Authorization
package import CacheMap
package import CacheMounts
package import Cluster
package import ClusterCache
package import ClusterModel
internal import Execution
package import Interfaces
package import LLB
internal import Logging
internal import OCI
internal import Scheduler
internal import Snapshots
package import Solver
internal import Tasks
internal import Telemetry

/// Drives a coordinator's solver: performs its effects and feeds their results back as events.
package actor SolverShell: NodeComponent, ResultUser {
    struct Request: Hashable {
        var edge: Edge
        var isLazy: Bool
    }

    private(set) var solver = Solver()
    var clients: [BuildID: Client] = [:]
    /// The progress broadcasters of live vertices, created on first use.
    private var broadcasters: [VertexID: ProgressBroadcaster] = [:]
    /// The remote cache hits of live vertices that were compared with running them.
    private(set) var offers: [VertexID: RemoteCacheHit] = [:]
    /// The places from which live source vertices were read.
    var remoteSources: [VertexID: [RemoteSource]] = [:]
    /// See `SourceIdentity.pinnedIdentifier`.
    var pinnedIdentifiers: [VertexID: [CacheKey: String]] = [:]
    /// For each build, the keys whose results had expired, with the generation of their replacements.
    var expiredKeys: [BuildID: [CacheKey: Int64]] = [:]
    /// The live vertices whose steps have cache mounts and are dispatched; each promise is fulfilled at the outcome.
    var mountSteps: [VertexID: Promise<Void>] = [:]
    /// The starts of the processes of live vertices.
    var starts: [VertexID: StepStarts] = [:]
    /// Tells the latest run of each live vertex why it is cancelled.
    var links: [VertexID: RequesterConnection] = [:]
    /// The live vertices whose latest run has found no working node.
    var refused: Set<VertexID> = []
    /// The invalidations of refreshed steps, which are published together when a build with such steps ends.
    var unpublished: [Invalidation] = []
    /// The origins of the live sources that are saved images.
    var imageOrigins: [VertexID: Lineage] = [:]
    /// The remote caches that have described the lazy results of live vertices, each with its name.
    var lazyHits: [VertexID: (imports: RemoteCacheImports, backend: String)] = [:]
    var waiting: [BuildID: [Request: [CheckedContinuation<Assignment.Input, any Error>]]] = [:]
    /// Nil for the shell of the node's real builds.
    var dryRun: DryRun?

    let records: any RecordProvider
    let layers: any LayerStore
    let sources: any SourceResolver
    let dispatcher: Dispatcher
    let leases: LeaseRenewal
    let policies: LiveSetting<ScopePolicies>
    let mounts: ClusterMounts?
    /// Lists this shell while it has builds; nil for a dry run, which keeps no results.
    private let users: ResultUsers?
    var isRenewingLeases = false

    var clock: any NodeClock { dispatcher.clock }
    var jobs: TaskRegistry { dispatcher.jobs }
    var dialer: any PeerDialer { dispatcher.dialer }
    var logger: Logger { dispatcher.logger }

    package init(
        dispatcher: Dispatcher, sources: any SourceResolver, leases: LeaseRenewal, users: ResultUsers?,
        policies: LiveSetting<ScopePolicies> = LiveSetting(ScopePolicies()), mounts: ClusterMounts? = nil,
        dryRunOf build: BuildID? = nil
    ) {
        dryRun = build.map { DryRun(build: $0) }
        records = dispatcher.executor.records
        layers = dispatcher.executor.layers
        self.sources = sources
        self.dispatcher = dispatcher
        self.leases = leases
        self.users = users
        self.policies = policies
        self.mounts = mounts
    }

    /// The numbers of live vertices and builds; both 0 when no build runs.
    package var held: (vertices: Int, builds: Int) { (solver.vertexCount, clients.count) }

    package func begin(_ client: Client) {
        let build = client.id
        users?.insert(self)
        clients[build] = client
        jobs.start("catch up \(build)", for: client.trace) { await self.catchUp(client) }
        if let expiry = client.identity.expiry { handle(.expires(build: build, expiry)) }
        for imports in client.imports { jobs.start(for: client.trace) { await imports.read() } }
        startRenewingLeases()
    }

    /// Adds remote caches to a running build.
    func add(_ imports: RemoteCacheImports, to build: BuildID) {
        guard clients[build] != nil else { return imports.close() }
        clients[build]?.imports.append(imports)
        jobs.start(for: clients[build]?.trace) { await imports.read() }
    }

    /// Ends a build: cancels the work that only it needed and releases its leases.
    ///
    /// If the build has refreshed results, no later build at any node gets the old ones when this returns nil.
    ///
    /// `onStop` is called once the build's steps are cancelled, before any wait for other nodes.
    @discardableResult
    package func end(
        _ build: BuildID, hasSucceeded: Bool = false, onStop: @Sendable () -> Void = {}
    ) async -> BuildError? {
        if !hasSucceeded, clients[build]?.hasFailedThroughNodes == false {
            for (id, link) in links where solver.builds(of: id) == [build] { link.markCancelled() }
        }
        let hasExpired = expiredKeys.removeValue(forKey: build) != nil
        let hasRefreshed = hasExpired || clients[build]?.refreshes == true
        let (holders, reference) = (leaseHolders(of: build), clients[build]?.identity.id)
        let progress = clients[build]?.progress
        clients[build]?.crashes.close()
        handle(.released(build: build))
        if let client = clients.removeValue(forKey: build) {
            for broadcaster in broadcasters.values { broadcaster.leave(client.progress) }
            for imports in client.imports { imports.close() }
            if client.isCurrent.fail(CancellationError()) { jobs.cancel("catch up \(build)") }
        }
        if clients.isEmpty { users?.remove(self) }
        broadcasters = broadcasters.filter { solver.vertex($0.key) != nil }
        imageOrigins = imageOrigins.filter { solver.vertex($0.key) != nil }
        starts = starts.filter { solver.vertex($0.key) != nil }
        links = links.filter { solver.vertex($0.key) != nil }
        refused = refused.filter { solver.vertex($0) != nil }
        offers = offers.filter { solver.vertex($0.key) != nil }
        pinnedIdentifiers = pinnedIdentifiers.filter { solver.vertex($0.key) != nil }
        remoteSources = remoteSources.filter { solver.vertex($0.key) != nil }
        lazyHits = lazyHits.filter { solver.vertex($0.key) != nil }
        failRequests(of: build, with: CancellationError())
        onStop()
        let failure = hasRefreshed ? await publishRefreshes() : nil
        if hasRefreshed, let problem = await records.bucket?.storeRemovals() {
            progress?.warn(
                "replacing results in the cache bucket",
                "the old results may come back if all nodes are lost now: \(problem)")
        }
        if let holders, let reference { await releaseLeases(of: reference, at: holders) }
        return failure.map { BuildError("cannot replace the cached results of the steps that ran again: \($0)") }
    }

    /// Solves an edge and returns its snapshot, whose layers may be on any node or, with `lazily`, on none.
    package func result(
        of edge: Edge, in graph: DefinitionGraph, for build: BuildID, lazily: Bool = false
    ) async throws -> Assignment.Input {
        guard let client = clients[build] else { throw CancellationError() }
        let uncached = graph.vertices.filter(\.metadata.ignoreCache)
        clients[build]?.resetMounts.formUnion(uncached.flatMap(\.operation.cacheMounts).map(\.id))
        clients[build]?.uncachedSteps.formUnion(uncached.map(\.digest))
        if !uncached.isEmpty { clients[build]?.refreshes = true }
        client.progress.announce(graph)
        let proofs = try await sources.serving(client.identity).authorize(
            graph, session: client.session, progress: client.progress)
        clients[build]?.access.add(graph, proofs: proofs)
        let scope = client.identity.scope
        let (seconds, asked) = await dispatcher.scheduler.prepare(for: graph, in: scope)
        let solved = try await client.isCurrent.value ? graph : graph.ignoringCache
        guard clients[build] != nil else { throw CancellationError() }
        return try await withCheckedThrowingContinuation { continuation in
            let request = Request(edge: edge, isLazy: lazily && dryRun == nil)
            waiting[build, default: [:]][request, default: []].append(continuation)
            handle(
                .requested(
                    build: build, session: client.session?.id ?? build.rawValue, graph: solved, edges: [edge],
                    scope: client.identity.scope, isLazy: request.isLazy))
            handle(.expected(build: build, seconds))
            refuseRequestsIfIdle()
            guard !asked.isEmpty else { return }
            jobs.start { [dispatcher] in
                guard await asked.concurrentMap({ (try? await $0.answer.value) == true }).contains(true) else { return }
                await self.handle(.expected(build: build, dispatcher.scheduler.expected(of: graph, in: scope)))
            }
        }
    }

    /// Records what a running build reads outside its graph.
    func noteAccess(of build: BuildID, _ change: @Sendable (inout SourceAccess) -> Void) {
        guard var access = clients[build]?.access else { return }
        change(&access)
        clients[build]?.access = access
    }

    /// The sessions that a step or export on another node may use; nil if none is left.
    package func session(of requester: Requester) -> (any StepSession)? {
        switch requester {
        case .build(let reference): clients.values.first { $0.identity.id == reference }?.session
        case .vertex(let id): session(of: id)
        }
    }

    /// The combined session of the builds that share a vertex; nil if there is none.
    func session(of id: VertexID) -> SharedSession? {
        var proxy: [any StepSession] = []
        if case .exec(let exec)? = solver.vertex(id)?.operation.op, exec.proxyNetwork != .off {
            proxy = [ProxySession(vertex: id.digest) { [weak self] in await self?.proxies(of: id) ?? [] }]
        }
        guard !sessions(of: id).isEmpty || !proxy.isEmpty else { return nil }
        return SharedSession { [weak self, proxy] in (await self?.sessions(of: id) ?? []) + proxy }
    }

    private func proxies(of id: VertexID) -> [BuildProxy] {
        owners(of: id).map(\.proxy)
    }

    /// In the order in which the builds joined, because a graph from another build's result belongs to that build.
    func sessions(of id: VertexID) -> [any ClientSession] { owners(of: id).compactMap(\.session) }

    /// Looks up or rebuilds what builds still need from a peer that has crashed or, with `hasLeft`, was stopped.
    package func nodeLost(_ peer: PeerID, hasLeft: Bool) async {
        for client in clients.values { client.crashes.nodeLost(peer, hasLeft: hasLeft) }
        handle(.nodeLost(peer))
    }

    /// Applies new invalidations to the running builds.
    package func invalidated(_ invalidations: [Invalidation]) { handle(.invalidated(invalidations)) }

    /// Keeps later builds from sharing the results of running ones, which `cache revoke` may have selected.
    package func resultsRevoked() { handle(.resultsRevoked) }

    /// Records that no holder serves a result's layers.
    ///
    /// The next request looks it up again, and rebuilds it if necessary.
    func resultLost(_ edge: Edge, for build: BuildID) { handle(.resultLost(build: build, edge)) }

    func handle(_ event: SolverEvent) {
        for effect in solver.handle(event) where !withholds(effect) { apply(effect) }
    }

    /// The builds that share the vertex, in the order in which they joined.
    func owners(of id: VertexID) -> [Client] { solver.builds(of: id).compactMap { clients[$0] } }

    /// Returns the broadcaster of a vertex's progress to its builds.
    func broadcaster(of id: VertexID) -> ProgressBroadcaster {
        if let broadcaster = broadcasters[id] { return broadcaster }
        let broadcaster = ProgressBroadcaster(digest: id.digest, name: solver.vertex(id)?.name ?? "")
        for client in owners(of: id) { broadcaster.join(client.progress) }
        broadcasters[id] = broadcaster
        return broadcaster
    }

    private func apply(_ effect: SolverEffect) {
        switch effect {
        case .identifySource(let id): start(id) { await $0.identifySource(id) }
        case .lookUp(let id, let key): start(id) { await $0.lookUp(id, key) }
        case .compared(let id, let offer):
            offers[id] = offer
            broadcaster(of: id).updateReport { $0.candidates = offer.candidates }
        case .fellBack(let id, let failure):
            for client in owners(of: id) { client.progress.warn(failure, instead: solver.vertex(id)?.name ?? "") }
        case .load(let id, let key) where dryRun != nil: start(id) { await $0.checkLoad(id, key) }
        case .load(let id, let key): start(id) { await $0.load(id, key) }
        case .describe(let id, let key): start(id) { await $0.describe(id, key) }
        case .digestContent(let id, let input, let tree, let selections):
            start(id) { await $0.digest(id, input, tree, selections) }
        case .run(let assignment): start(assignment.vertex) { await $0.run(assignment) }
        case .startTimeout(let id, let seconds):
            jobs.start { [clock] in
                guard (try? await clock.sleep(for: .seconds(seconds))) != nil else { return }
                await self.handle(.overdue(id))
            }
        case .cancel(let id): jobs.cancel(jobName(of: id))
        case .alias(let alias, let record):
            guard record.result.holders.contains(.node(dialer.selfID)) else { break }
            jobs.start(for: .current) { [records, logger] in
                do {
                    try await records.add(alias: alias.scoped(record.scope), reads: record.reads, to: record.scopedKey)
                } catch {
                    logger.error("cannot store an alias of a cache record", metadata: ["error": "\(error)"])
                }
            }
        case .completed(let id, let outcome, let ancestors): completed(id, outcome, ancestors)
        case .completedLazily(let id, let ancestors): completedLazily(id, ancestors)
        case .joined(let id, let build):
            if let client = clients[build] { broadcasters[id]?.join(client.progress) }
        case .left(let id, let build):
            if let client = clients[build] { broadcasters[id]?.leave(client.progress) }
        case .follows(let id, let duplicate): broadcaster(of: duplicate).relay(to: broadcaster(of: id))
        case .vertexFailed(let id, let failure):
            // A later build that joins the vertex starts it anew.
            starts[id] = nil
            broadcaster(of: id).complete(isCached: false, error: failure.message)
        case .fulfilled(let build, let edge, let tree, let isLazy):
            noteReceived(edge.vertex, by: build)
            for request in [Request(edge: edge, isLazy: true), Request(edge: edge, isLazy: isLazy)] {
                for waiter in waiting[build]?.removeValue(forKey: request) ?? [] { waiter.resume(returning: tree) }
            }
        case .buildFailed(let build, let id, let failure):
            if refused.contains(id) { clients[build]?.hasFailedThroughNodes = true }
            failRequests(of: build, with: SolveFailure(vertex: id.digest, failure: failure))
        }
    }

    func failRequests(of build: BuildID, with error: any Error) {
        for request in (waiting.removeValue(forKey: build) ?? [:]).values.joined() { request.resume(throwing: error) }
    }

    /// Dry runs share the node's task registry, and must not cancel the jobs of other builds.
    private func jobName(of id: VertexID) -> String {
        (dryRun.map { "dry run \($0.build) " } ?? "") + "\(id.digest)/\(id.salt)"
    }

    private func start(_ id: VertexID, _ work: @escaping @Sendable (isolated SolverShell) async -> Void) {
        dryRun?.jobCount += 1
        let client = owners(of: id).first
        jobs.start(jobName(of: id), for: client?.trace) { [account = client?.diskAccount] in
            await DiskWrite.charging(account) { await self.perform(work) }
        }
    }

    private func perform(_ work: @Sendable (isolated SolverShell) async -> Void) async {
        await work(self)
        dryRun?.jobCount -= 1
        refuseRequestsIfIdle()
    }

    private func completed(_ id: VertexID, _ outcome: VertexOutcome, _ ancestors: [VertexID]) {
        announce(id)
        for ancestor in ancestors { broadcaster(of: ancestor).complete(isCached: true) }
        let broadcaster = broadcaster(of: id)
        let isCached = if case .cached = outcome { true } else { false }
        broadcaster.complete(isCached: isCached)
        // A source that the coordinator read itself was never placed.
        let isLoaded = solver.vertex(id)?.isReadByCoordinator == true
        if case .executed = outcome, !isLoaded {
            // Every further build that shared the vertex has saved an execution.
            let others = UInt64(clamping: owners(of: id).count - 1)
            records.meters.update { $0.stepsSavedByDeduplication += others }
        }
        broadcaster.updateReport { report in
            report.node = dialer.name(of: outcome.holder)
            switch outcome {
            case .executed: report.outcome = isLoaded ? .loaded : .executed
            case .merged: report.outcome = .merged
            case .cached(let holder): report.outcome = holder.node == dialer.selfID ? .cachedLocal : .cachedPeer
            }
        }
    }

    // MARK: Prefetching

    func secondaryReads(of rest: ArraySlice<VertexID>) -> [SnapshotSelection] {
        rest.flatMap { solver.secondaryReads(of: $0) }
    }

    /// Asks the nodes that will read a new result to prefetch it.
    private func announce(_ id: VertexID) {
        for (node, reading) in solver.prefetchTargets(of: id) {
            let scope = owners(of: id).first?.identity.scope ?? .root
            jobs.start { [dispatcher] in await dispatcher.prefetch(reading, in: scope, at: node) }
        }
    }

    // MARK: Work

    /// Starts a span for a vertex, with BuildKit's name and attribute.
    func beginSpan(_ prefix: String, of id: VertexID) -> Span? {
        Span.begin(prefix + (solver.vertex(id)?.name ?? ""), ["vertex": "\(id.digest)"])
    }

    func placed(_ id: VertexID, on node: PeerID) {
        for build in solver.builds(of: id) { clients[build]?.executors.insert(node) }
        handle(.placed(id, on: node))
    }
}

/// A build's failure with the vertex that caused it.
struct SolveFailure: Error, CustomStringConvertible {
    var vertex: Digest
    var failure: VertexFailure

    var description: String { failure.message }
}
