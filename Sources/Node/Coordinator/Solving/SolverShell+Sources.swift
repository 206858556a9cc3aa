internal import Admission
internal import CacheMap
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver
internal import Telemetry
internal import Transfer

/// The inputs of cache keys: the identities of sources and the digests of content.
extension SolverShell {
    func identifySource(_ id: VertexID) async {
        guard let vertex = solver.vertex(id), let client = owners(of: id).first else { return }
        let broadcaster = broadcaster(of: id)
        broadcaster.begin()
        let span = beginSpan("cache request: ", of: id)
        defer { span?.end() }
        let held = LayerPins(layers)
        defer { held.release() }
        do {
            let reader = SourceClients(
                owner: try await owner(of: vertex, id: id, client), clients: session(of: id),
                sessions: sessions(of: id), held: held, isDryRun: dryRun != nil,
                ignoresCache: client.ignoresCache || vertex.metadata.ignoreCache || solver.hasUncachedConsumer(id),
                canFailOver: client.traits.hasOtherNodes || client.traits.hasFailedOver)
            let charge = try await dispatcher.executor.shares.share(of: .sources, for: client.identity)
                .waitForOne(showing: { broadcaster.status($0) })
            defer { charge.end() }
            let documents = dispatcher.executor.shares.share(of: .requestBytes, for: client.identity).charge()
            defer { documents.end() }
            let identity = try await DocumentMemory.charging(documents) {
                try await sources.serving(client.identity).identify(vertex, for: reader) { broadcaster.status($0) }
            }
            if solver.vertex(id) != nil { remoteSources[id, default: []] += identity.remoteSources }
            if let pinned = identity.pinnedIdentifier { pinnedIdentifiers[id, default: [:]][identity.key] = pinned }
            if identity.isSecret { handle(.secretSourceFound(id)) }
            if !identity.origins.isEmpty { imageOrigins[id] = identity.origins }
            handle(.sourceIdentified(id, identity.key, result: identity.result))
        } catch {
            // A cancelled job reports nothing: the solver has dropped the vertex, or placed it anew.
            guard !Task.isCancelled else { return }
            handle(.failed(id, VertexFailure("\(error)")))
        }
    }

    /// The session that provides a client-side source: the one that the source names, whichever build requests it.
    private func owner(of vertex: Vertex, id: VertexID, _ client: Client) async throws -> (any ClientSession)? {
        guard case .source(let source) = vertex.operation.op, let named = SourceSession(of: source) else {
            return client.session
        }
        if let session = sessions(of: id).first(where: { $0.id == named.id }) { return session }
        guard let session = try await client.findSession(named.id) else {
            throw SourceSessionMissingError(source: source.identifier, session: named.id)
        }
        return session
    }

    func digest(
        _ id: VertexID, _ input: Int, _ tree: Assignment.Input, _ selections: [ContentSelection]
    ) async {
        do {
            let digest = try await sources.digest(tree, selections)
            handle(.contentDigested(id, input: input, digest))
        } catch is LayersUnavailable {
            // The holders are gone, so the input must be rebuilt first.
            handle(.inputLost(id, input: input))
        } catch {
            guard !Task.isCancelled else { return }
            let text =
                "failed to compute cache key: failed to calculate checksum of ref \(tree.chain.id.hex.prefix(12)): \(error)"
            var failure = VertexFailure(text)
            failure.unreadInput = input
            failure.inputs = [tree]
            handle(.failed(id, failure))
        }
    }
}
