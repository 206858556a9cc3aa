internal import CacheMap
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import LLB
internal import OCI
internal import Scheduler
internal import Solver
internal import Tasks

/// Access marks: which ones a build's cache mounts and saved images get, and which ones its client may read.
///
/// See docs/dev/decisions/012-access-marks.md.
extension SolverShell {
    /// What a build has read, besides the sources of its vertices.
    struct SourceAccess: Sendable {
        /// The repositories that have admitted its client, and the proxies whose credentials it knows.
        var proofs: Set<SourceID> = []
        /// The sources whose metadata its frontend has read, by `name(of:version:)`.
        var resolved: [String: [RemoteSource]] = [:]
        /// The names of the images in its graphs.
        private var imagesInGraphs: Set<String> = []
        var hasFrontendImage = false
        /// The vertices whose files its frontend has read or run; any later step may contain parts of them.
        var readVertices: Set<Digest> = []
        /// Whether its frontend or client has had a gateway container, which can read secrets and any cache mount.
        var hasContainer = false

        /// The resolved sources whose metadata may be in any step.
        ///
        /// The built-in frontend uses an image's config only for the steps on that image, but omits an image without
        /// layers from the graph.
        var resolvedForAllSteps: [RemoteSource] {
            resolved.filter { hasFrontendImage || !imagesInGraphs.contains($0.key) }.flatMap(\.value)
        }

        /// Adds a graph for which the client has been authorized.
        mutating func add(_ graph: DefinitionGraph, proofs: [SourceID]) {
            self.proofs.formUnion(proofs + graph.vertices.flatMap(\.operation.privateProxies))
            for source in graph.vertices.compactMap(\.source) where source.imageName != nil {
                imagesInGraphs.insert(Self.name(of: source, version: nil))
            }
        }

        /// Names a version of a source; without `version`, that of an image is the digest in its name.
        static func name(of source: Pb_SourceOp, version: String?) -> String {
            let image = source.imageName.flatMap { try? Reference(parsing: $0) }
            return "\(image?.name ?? source.identifier) \(version ?? image?.digest?.hex ?? "")"
        }
    }

    /// The most concurrent checks of whether a source is public.
    private static let checksMax = 8
    /// The most proofs that a step gets, which bounds its request to 16 KiB.
    private static let proofsMax = 1_024

    // MARK: Proofs

    /// Returns the records that builds in `scope` may read for a vertex.
    nonisolated func readable(in scope: CacheScope, by builds: [BuildID], isSecret: Bool) -> ScopedRecords {
        ScopedRecords(records, in: scope, policies: policies, isSecret: isSecret) { mark in
            if mark.isReadable(withAccessTo: await self.provenSources(of: builds)) { return true }
            return mark.isReadable(withAccessTo: await self.provenSources(of: builds, waitingForCaches: true))
        }
    }

    /// Returns the sources to which one of the builds has proved its access; the clients of a scope trust each other.
    private func provenSources(of builds: [BuildID], waitingForCaches: Bool = false) async -> Set<SourceID> {
        var proven = Set(builds.flatMap(allSources).compactMap(\.proof))
        for client in builds.compactMap({ clients[$0] }) {
            proven.formUnion(client.access.proofs)
            for imports in client.imports { proven.formUnion(await imports.provenSources(waiting: waitingForCaches)) }
        }
        return proven
    }

    private func allSources(of build: BuildID) -> [RemoteSource] {
        remoteSources.filter { solver.builds(of: $0.key).contains(build) }.flatMap(\.value)
    }

    // MARK: Marks

    /// Gives a step with cache mounts the mark for its writes, and the proofs for the mounts of ancestor scopes.
    func addAccess(of id: VertexID, to step: inout StepRequest) async {
        guard !step.operation.cacheMounts.isEmpty else { return }
        // Not only its inputs: a hit by content has the lineage of another build, which may have had no mark.
        var vertices = Set(Solver.View.lineage(of: id, in: solver).map(\.id))
        for (build, client) in owners(of: id) {
            vertices.formUnion(client.access.readVertices.flatMap { lineage(of: $0, for: build) }.map(\.id))
        }
        let hasContainer = owners(of: id).contains(where: \.1.access.hasContainer)
        let mark = vertices.reduce(AccessMark(isSecret: hasContainer)) { $0.union(solver.accessMark(of: $1)) }
        let sources =
            vertices.flatMap { remoteSources[$0] ?? [] } + owners(of: id).flatMap(\.1.access.resolvedForAllSteps)
        step.sourceMark = await marks(of: sources).reduce(mark) { $0.union($1) }
        guard !step.build.scope.isRoot else { return }
        step.provenSources = Set(await provenSources(of: solver.builds(of: id)).sorted().prefix(Self.proofsMax))
    }

    /// Returns the `SavedImage` properties for all that a running build has read.
    ///
    /// Its frontend may have put any of that into the image's config or attestations.
    func savedImageMark(of build: BuildID) async -> (isSecret: Bool, privateImages: [Reference]) {
        guard let access = clients[build]?.access, !access.hasContainer, solver.secretVertices(of: build).isEmpty
        else { return (true, []) }
        let (sources, results) = (allSources(of: build) + access.resolved.values.joined(), runs(of: build))
        let marks = await marks(of: sources)
        let images = Set(zip(sources, marks).filter { $1 != AccessMark() }.compactMap(\.0.image))
        let mark = marks.reduce(results.accessMark) { $0.union($1) }
        guard images.count <= SavedImage.privateImagesMax,
            mark.isReadable(withAccessTo: Set(images.map(SourceID.repository)))
        else { return (true, []) }
        return (false, images.sorted { $0.description < $1.description })
    }

    private func marks(of sources: [RemoteSource]) async -> [AccessMark] {
        await sources.concurrentMap(limit: Self.checksMax) { await $0.mark }
    }
}
