internal import CacheMap
internal import GitSource
internal import LLB
internal import Interfaces
internal import Solver

/// Git repositories: the home node finds the commit, which names the tree for the whole cluster, and fetches it unless
/// another node has it.
extension SourceIdentification {
    private static let scheme = "git://"

    static func repository(of vertex: Vertex) -> Pb_SourceOp? {
        guard case .source(let source) = vertex.operation.op, source.identifier.hasPrefix(scheme) else { return nil }
        return source
    }

    /// Asks the remote with the client's login, or brings the bundle that the client names in its place.
    func admit(
        _ source: Pb_SourceOp, _ session: (any ClientSession)?, _ progress: @escaping OperationContext.Progress
    ) async throws {
        let request = try GitRequest(identifier: source.identifier, attributes: source.attrs)
        if let bundle = request.bundle {
            _ = try await BlobReception(images: images, layouts: layouts).receive(
                bundle.identifier, store: source.attrs["oci.store"] ?? "", session, progress)
        }
        _ = try await repositories.resolve(
            request, context: OperationContext(session: session, progress: progress))
    }

    func repository(
        _ source: Pb_SourceOp, _ reader: SourceReader, _ progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        let found = try await repositories.identify(
            try GitRequest(identifier: source.identifier, attributes: source.attrs),
            context: OperationContext(session: reader.clients, progress: progress), sessions: reader.sessions)
        let key = try Self.key(of: found, source)
        repositories.remember(found, as: "\(key)")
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
        var revision = repositories.remembered(as: "\(key)")
        if revision == nil, let request = try? GitRequest(identifier: source.identifier, attributes: source.attrs),
            let found = try? await repositories.identify(request, context: OperationContext(session: session)),
            (try? Self.key(of: found, source)) == key
        {
            revision = found
        }
        var operation = vertex.operation
        GitRevision.note(revision, in: &operation.source.attrs)
        return Vertex(
            digest: vertex.digest, bytes: vertex.bytes, operation: operation, inputs: vertex.inputs,
            metadata: vertex.metadata)
    }
}
