internal import CacheMap
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import LLB
internal import OCI
internal import Scheduler
internal import Solver
internal import Tasks

/// What a build gets with a request: proxy passwords, and all that the builds which produced its inputs have read.
///
/// Any of it may be in any step, and in the image's config or provenance. It outlives those builds.
struct RequestAccess: Sendable {
    /// Keyed by identity, so that a source counts once, through however many inputs it arrives.
    var sources: [ObjectIdentifier: RemoteSource] = [:]
    /// The mark of everything but `sources`, whose marks may cost a request.
    var mark = AccessMark()
    /// The proofs of those builds, which are of the same scope.
    var proofs: Set<SourceID> = []
    /// The origins of those builds, and of the saved images whose metadata was read; see `SavedImage.origins`.
    var origins = Lineage()

    mutating func formUnion(_ other: RequestAccess) {
        sources.merge(other.sources) { own, _ in own }
        mark.formUnion(other.mark)
        proofs.formUnion(other.proofs)
        origins = Lineage(merging: [origins, other.origins])
    }

    /// Adds the proxy arguments with credentials, which provenance may have even if no step runs with them.
    mutating func addProxies(in attributes: [String: String]) {
        for (name, value) in attributes where name.hasPrefix("build-arg:") && name.lowercased().hasSuffix("_proxy") {
            guard value.utf8.contains(UInt8(ascii: "@")) else { continue }
            mark.formUnion(AccessMark(sources: [SourceID.proxy(value)]))
            proofs.insert(SourceID.proxy(value))
        }
    }
}

/// Access marks: which ones a build's cache mounts and saved images get, and which ones its client may read.
///
/// See docs/dev/decisions/012-access-marks.md.
extension SolverShell {
    /// What a build has read, besides the sources of its vertices.
    struct SourceAccess: Sendable {
        /// The repositories that have admitted its client, the proxies whose credentials it knows, and its privileges.
        var proofs: Set<SourceID> = []
        /// The sources whose metadata its frontend or client has read; any step may contain that.
        private(set) var resolved: [String: RemoteSource] = [:]
        /// The vertices whose files its frontend has read or run; any later step may contain parts of them.
        var readVertices: Set<Digest> = []
        /// The marks of all results that it has received, by vertex; the solver forgets a result that no node holds.
        var received: [Digest: AccessMark] = [:]
        /// Whether its frontend or client has had a gateway container, which can read secrets and any cache mount.
        var hasContainer = false
        /// What came with its own request, those to its frontends, and its graphs.
        var requests = RequestAccess()

        /// Adds a graph for which the client has been authorized.
        mutating func add(_ graph: DefinitionGraph, proofs: [SourceID]) {
            let used = Set(graph.vertices.flatMap { $0.operation.privateProxies + $0.operation.privileges })
            requests.mark.formUnion(AccessMark(sources: used))
            self.proofs.formUnion(used.union(proofs))
        }

        /// Adds the sources of a resolution; those of an earlier one with the same `name` stay.
        mutating func add(resolved sources: [RemoteSource], name: String) {
            for source in sources { resolved["\(String(describing: source.id)) \(name)"] = source }
        }
    }

    /// The most concurrent checks of whether a source is public.
    private static let checksMax = 8
    /// The most proofs that a step gets, which bounds its request to 16 KiB.
    private static let proofsMax = 1_024

    // MARK: Proofs

    /// Returns the records that builds in `scope` may read for a vertex.
    nonisolated func readable(in scope: CacheScope, by builds: [BuildID], isSecret: Bool) -> ScopedRecords {
        ScopedRecords(records, in: scope, policies: policies.current, isSecret: isSecret) { mark in
            if mark.isReadable(withAccessTo: await self.provenSources(of: builds)) { return true }
            return mark.isReadable(withAccessTo: await self.provenSources(of: builds, waitingForCaches: true))
        }
    }

    /// Returns the sources to which one of the builds has proved its access; the clients of a scope trust each other.
    private func provenSources(of builds: [BuildID], waitingForCaches: Bool = false) async -> Set<SourceID> {
        var proven = Set(builds.flatMap(allSources).compactMap(\.proof))
        for client in builds.compactMap({ clients[$0] }) {
            proven.formUnion(client.access.proofs)
            proven.formUnion(client.access.requests.proofs)
            for imports in client.imports { proven.formUnion(await imports.provenSources(waiting: waitingForCaches)) }
        }
        return proven
    }

    private func allSources(of build: BuildID) -> [RemoteSource] {
        remoteSources.filter { solver.builds(of: $0.key).contains(build) }.flatMap(\.value)
    }

    // MARK: Marks

    /// Keeps the mark of a vertex's result and of its ancestors, for a build that receives that result.
    func noteReceived(_ vertex: Digest, by build: BuildID) {
        let mark = lineage(of: vertex, for: build).reduce(AccessMark()) { $0.union(solver.accessMark(of: $1.id)) }
        clients[build]?.access.received[vertex, default: AccessMark()].formUnion(mark)
    }

    /// Gives a step with cache mounts the mark for its writes, and the proofs for the mounts of ancestor scopes.
    func addAccess(of id: VertexID, to step: inout StepRequest) async {
        guard !step.operation.cacheMounts.isEmpty || records.bucket?.isReadOnly == false else {
            // An executor that has a bucket must not take the result for public.
            return step.sourceMark = .secret
        }
        // Not only its inputs: a hit by content has the lineage of another build, which may have had no mark.
        var vertices = Set(Solver.View.lineage(of: id, in: solver).map(\.id))
        for client in owners(of: id) {
            vertices.formUnion(client.access.readVertices.flatMap { lineage(of: $0, for: client.id) }.map(\.id))
        }
        // What it copies from a saved image into a mount is revoked with that image.
        if !step.operation.cacheMounts.isEmpty {
            step.lineage = Lineage(merging: [step.lineage] + vertices.compactMap { imageOrigins[$0] })
        }
        var mark = vertices.reduce(AccessMark()) { $0.union(solver.accessMark(of: $1)) }
        var sources: [RemoteSource] = vertices.flatMap { remoteSources[$0] ?? [] }
        for client in owners(of: id) {
            mark.formUnion(AccessMark(isSecret: client.access.hasContainer))
            mark.formUnion(client.access.requests.mark)
            for vertex in client.access.readVertices { mark.formUnion(client.access.received[vertex] ?? AccessMark()) }
            sources += client.access.resolved.values
            sources += client.access.requests.sources.values
        }
        // The pull of an image has yet to prove that its repository has the layers.
        let isFinal = solver.vertex(id)?.source == nil
        step.sourceMark = await marks(of: sources, isFinal: isFinal).reduce(mark) { $0.union($1) }
        guard !step.build.scope.isRoot, !step.operation.cacheMounts.isEmpty else { return }
        step.provenSources = Set(await provenSources(of: solver.builds(of: id)).sorted().prefix(Self.proofsMax))
    }

    /// Returns all that a running build has read so far; secret if it has ended.
    func allAccess(of build: BuildID) -> RequestAccess {
        guard let access = clients[build]?.access else { return RequestAccess(mark: AccessMark.secret) }
        var all = access.requests
        let read = allSources(of: build)
        for source in read { all.sources[ObjectIdentifier(source)] = source }
        for source in access.resolved.values { all.sources[ObjectIdentifier(source)] = source }
        all.mark.formUnion(AccessMark(isSecret: access.hasContainer || !solver.secretVertices(of: build).isEmpty))
        let used = runs(of: build)
        all.mark.formUnion(used.accessMark)
        all.origins = used.origins
        for mark in access.received.values { all.mark.formUnion(mark) }
        all.proofs.formUnion(access.proofs)
        all.proofs.formUnion(read.compactMap(\.proof))
        return all
    }

    /// Returns the `SavedImage` properties for all that a running build has read.
    ///
    /// Its frontend may have put any of that into the image's config or attestations.
    func savedImageMark(of build: BuildID) async -> (isSecret: Bool, privateImages: [Reference]) {
        let access = allAccess(of: build)
        guard !access.mark.isSecret else { return (true, []) }
        let sources = Array(access.sources.values)
        let marks = await marks(of: sources)
        let images = Set(zip(sources, marks).filter { $1 != AccessMark() }.compactMap(\.0.image))
        let mark = marks.reduce(access.mark) { $0.union($1) }
        guard images.count <= SavedImage.privateImagesMax,
            mark.isReadable(withAccessTo: Set(images.map(SourceID.repository)))
        else { return (true, []) }
        return (false, images.sorted { $0.description < $1.description })
    }

    private func marks(of sources: [RemoteSource], isFinal: Bool = true) async -> [AccessMark] {
        await sources.concurrentMap(limit: Self.checksMax) { await $0.mark(isFinal: isFinal) }
    }
}

extension Pb_Op {
    /// The entitlements and devices of a step; a build can load it only if its scope may use them.
    fileprivate var privileges: [SourceID] {
        guard case .exec(let exec) = op else { return [] }
        let names: [String] = exec.requiredEntitlements.map(\.rawValue) + exec.cdiDevices.map { "device " + $0.name }
        return names.map(SourceID.privilege)
    }
}
