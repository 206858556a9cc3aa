internal import CacheMap
internal import GitSource
internal import ImageSource
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver

/// Images and repositories belong to those whom their servers let have them.
///
/// Vertices and records are shared by all builds that have them; so each build asks for its sources itself, before it
/// shares anything.
extension SourceIdentification {

    /// Asks for all images and git refs of a graph with the build's own login, those that its session asked for aside.
    ///
    /// - Throws: `SolveFailure` of the first one that is refused.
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
                try await authorize(source, session, report)
            } else if let source = vertex.source, let name = source.imageName {
                _ = try await images.digest(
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


    /// The vertex with the digest that its tag had when it was keyed: the tag may mean something else by now.
    func pinned(_ vertex: Vertex, key: CacheKey, session: (any ClientSession)?) async -> Vertex {
        if let source = Self.repository(of: vertex) { return await pinned(vertex, source, key: key, session) }
        guard let name = vertex.source?.imageName, var reference = try? Reference(parsing: name),
            reference.digest == nil,
            let digest = try? await images.digest(of: reference, credentials: SessionCredentials(session))
        else { return vertex }
        reference.digest = digest
        var operation = vertex.operation
        operation.source.identifier = Pb_SourceOp.registryScheme + reference.description
        return Vertex(
            digest: vertex.digest, bytes: vertex.bytes, operation: operation, inputs: vertex.inputs,
            metadata: vertex.metadata)
    }
}

/// Git repositories: the home node finds the commit, which names the tree for the whole cluster, and fetches it unless
/// another node has it.
extension SourceIdentification {

    static func repository(of vertex: Vertex) -> Pb_SourceOp? { vertex.source.flatMap { $0.isGit ? $0 : nil } }

    /// Asks the remote with the client's login, or brings the bundle that the client names in its place.
    func authorize(
        _ source: Pb_SourceOp, _ session: (any ClientSession)?, _ progress: @escaping OperationContext.Progress
    ) async throws {
        let request = try GitRequest(identifier: source.identifier, attributes: source.attrs)
        if let bundle = request.bundle {
            _ = try await BlobFetcher(images: images, layouts: layouts).receive(
                bundle.identifier, store: source.attrs["oci.store"] ?? "", session, progress)
        }
        _ = try await repositories.resolve(
            request, context: OperationContext(session: session, progress: progress))
    }

    func repository(
        _ source: Pb_SourceOp, _ reader: SourceClients, _ progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        let found = try await repositories.identify(
            try GitRequest(identifier: source.identifier, attributes: source.attrs),
            context: OperationContext(session: reader.clients, progress: progress), sessions: reader.sessions)
        let key = try Self.key(of: found, source)
        repositories.cache(found, as: "\(key)")
        return SourceIdentity(key: key)
    }

    private static func key(of revision: GitRevision, _ source: Pb_SourceOp) throws -> CacheKey {
        let request = try GitRequest(identifier: source.identifier, attributes: source.attrs)
        return CacheKeyDerivation.sourceKey(kind: "git", identity: revision.identity(of: request))
    }

    /// The vertex with the object that its ref had when it got `key`.
    ///
    /// The ref may mean another one by now, and a record must never hold that one's files.
    func pinned(
        _ vertex: Vertex, _ source: Pb_SourceOp, key: CacheKey, _ session: (any ClientSession)?
    ) async -> Vertex {
        var revision = repositories.cachedRevision(as: "\(key)")
        if revision == nil, let request = try? GitRequest(identifier: source.identifier, attributes: source.attrs),
            let found = try? await repositories.identify(request, context: OperationContext(session: session)),
            (try? Self.key(of: found, source)) == key
        {
            revision = found
        }
        var operation = vertex.operation
        GitRevision.store(revision, in: &operation.source.attrs)
        return Vertex(
            digest: vertex.digest, bytes: vertex.bytes, operation: operation, inputs: vertex.inputs,
            metadata: vertex.metadata)
    }
}
