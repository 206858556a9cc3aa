internal import CacheMap
internal import GitSource
internal import ImageSource
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver

/// Authorises images and git repositories for each build.
///
/// Vertices and cache records are shared between builds. Each build therefore proves its own access to a source before
/// it shares anything.
extension SourceIdentification {
    /// Resolves all images and git refs of a graph with the build's own credentials, except those that its session has
    /// resolved already.
    ///
    /// - Throws: `SolveFailure` for the first source that is denied.
    func authorize(_ graph: DefinitionGraph, session: (any ClientSession)?, progress: BuildProgress) async throws {
        let sources = graph.vertices.filter { $0.source?.imageName != nil || Self.repository(of: $0) != nil }
        guard !sources.isEmpty else { return }
        try await withThrowingTaskGroup(of: Void.self) { group in
            for vertex in sources {
                group.addTask { try await authorize(vertex, session: session, progress: progress) }
            }
            try await group.waitForAll()
        }
    }

    private func authorize(_ vertex: Vertex, session: (any ClientSession)?, progress: BuildProgress) async throws {
        let report: OperationContext.Progress = { status in
            progress.begin(vertex.digest)
            progress.status(of: vertex.digest, status)
        }
        do {
            if let source = Self.repository(of: vertex) {
                _ = try await metadata.revision(of: source, session, report)
            } else if let source = vertex.source, let name = source.imageName {
                _ = try await metadata.images.digest(
                    of: try Reference(parsing: name),
                    mode: ImageResolveMode(attribute: source.attrs["image.resolvemode"]),
                    credentials: SessionCredentials(session), progress: report)
            }
        } catch {
            try Task.checkCancellation()
            progress.begin(vertex.digest)
            progress.complete(vertex.digest, isCached: false, error: "\(error)")
            throw SolveFailure(vertex: vertex.digest, failure: VertexFailure("\(error)"))
        }
    }

    /// Pins the vertex to the digest that its tag had when it got `key`, because the tag may have moved since.
    func pinned(_ vertex: Vertex, key: CacheKey, session: (any ClientSession)?) async -> Vertex {
        if let source = Self.repository(of: vertex) { return await pinned(vertex, source, key: key, session) }
        guard let name = vertex.source?.imageName, var reference = try? Reference(parsing: name),
            reference.digest == nil,
            let digest = try? await metadata.images.digest(of: reference, credentials: SessionCredentials(session))
        else { return vertex }
        reference.digest = digest
        var vertex = vertex
        vertex.operation.source.identifier = Pb_SourceOp.registryScheme + reference.description
        return vertex
    }
}

/// Git repositories.
///
/// The coordinator resolves the commit, which keys the snapshot in the whole cluster, and fetches it unless another
/// node has it.
extension SourceIdentification {
    static func repository(of vertex: Vertex) -> Pb_SourceOp? { vertex.source.flatMap { $0.isGit ? $0 : nil } }

    func repository(
        _ source: Pb_SourceOp, _ reader: SourceClients, _ progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        let found = try await metadata.repositories.identify(
            try GitRequest(identifier: source.identifier, attributes: source.attrs),
            context: OperationContext(session: reader.clients, progress: progress), sessions: reader.sessions)
        let key = try Self.key(of: found, source)
        metadata.repositories.cache(found, as: "\(key)")
        return SourceIdentity(key: key)
    }

    private static func key(of revision: GitRevision, _ source: Pb_SourceOp) throws -> CacheKey {
        let request = try GitRequest(identifier: source.identifier, attributes: source.attrs)
        return CacheKeyDerivation.sourceKey(kind: "git", identity: revision.identity(of: request))
    }

    /// Pins the vertex to the object that its ref had when it got `key`.
    ///
    /// The ref may have moved since, and the cache record must never hold another commit's files.
    func pinned(
        _ vertex: Vertex, _ source: Pb_SourceOp, key: CacheKey, _ session: (any ClientSession)?
    ) async -> Vertex {
        var revision = metadata.repositories.cachedRevision(as: "\(key)")
        let context = OperationContext(session: session)
        if revision == nil, let request = try? GitRequest(identifier: source.identifier, attributes: source.attrs),
            let found = try? await metadata.repositories.identify(request, context: context),
            (try? Self.key(of: found, source)) == key
        {
            revision = found
        }
        var vertex = vertex
        GitRevision.store(revision, in: &vertex.operation.source.attrs)
        return vertex
    }
}
