internal import Admission
internal import CacheMap
internal import ClusterModel
internal import ImageSource
internal import Interfaces
internal import LLB
internal import OCI
internal import SourcePolicies
internal import Synchronization
internal import Tasks

/// The resolution of sources for a build's frontends, under its source policies.
extension Build {
    func resolveSource(_ query: SourceQuery, policies: [SourcePolicy]) async throws -> ResolvedSource {
        try await untilStopped { try await self.resolve(query, policies: policies, shownBy: nil) }
    }

    /// Resolves a source in a vertex of its own with this name.
    func resolve(_ query: SourceQuery, showing name: String) async throws -> ResolvedSource {
        try await progress.around(name) { try await self.resolve(query, shownBy: $0) }
    }

    /// Applies the source policies and resolves a source.
    ///
    /// Waits are shown in the vertex `shownBy`.
    func resolve(
        _ query: SourceQuery, policies: [SourcePolicy] = [], shownBy vertex: Digest?
    ) async throws -> ResolvedSource {
        var query = query
        query.source = try await policy.evaluate(query, policies)
        let resolved = try await resolveAdmitted(query, shownBy: vertex)
        requests.record(resolved, platform: query.platform ?? .host)
        return resolved
    }

    /// Returns how the build's steps use the recording proxy, and lets them reach its policies until it ends.
    func proxyNetwork() -> ProxyNetwork {
        guard request.usesProxyNetwork else { return .off }
        proxy.policy.withLock { if !isOver.load(ordering: .acquiring) { $0 = policy } }
        return policy.proxyNetwork
    }

    var policy: SourcePolicyEvaluator {
        SourcePolicyEvaluator(
            request: request, account: diskAccount, memory: node.shares.share(of: .requestBytes, for: request.identity)
        ) { try await self.resolveAdmitted($0, shownBy: nil) }
    }

    private func resolveAdmitted(_ query: SourceQuery, shownBy vertex: Digest?) async throws -> ResolvedSource {
        let documents = node.shares.share(of: .requestBytes, for: request.identity).charge()
        defer { documents.end() }
        return try await DocumentMemory.charging(documents) {
            try await DiskWrite.charging(diskAccount) { try await metadata(of: query, shownBy: vertex) }
        }
    }

    private func metadata(of query: SourceQuery, shownBy vertex: Digest?) async throws -> ResolvedSource {
        try admit(OptionCheck(query.source))
        var query = query
        query.source = query.source.withRules(in: request.identity.scope)
        let source = query.source
        var session = request.session
        if let named = SourceSession(of: source), named.id != session?.id {
            session = try await request.findSession(named.id)
            guard session != nil else { throw SourceSessionMissingError(source: source.identifier, session: named.id) }
        }
        let charge = try await node.shares.share(of: .sources, for: request.identity)
            .waitForOne(showing: { if let vertex { progress.status(of: vertex, $0) } })
        defer { charge.end() }
        let metadata = node.metadata.serving(request.identity)
        var resolved = try await metadata.resolve(
            source, platform: query.platform ?? .host, resolveMode: query.resolveMode, needsConfig: query.needsConfig,
            session: session
        ) { [progress] status in
            if let vertex { progress.status(of: vertex, status) }
        }
        if !query.needsConfig { resolved.config = [] }
        try await metadata.addVerificationData(for: query, to: &resolved, session: session)
        let sources = try await metadata.remoteSources(of: resolved, session)
        let origins = try await metadata.origins(of: resolved, session)
        guard !sources.isEmpty || !origins.isEmpty else { return resolved }
        let name = "\(source.identifier) \(resolved.digest?.hex ?? resolved.commit?.object ?? "")"
        var proofs = sources.compactMap(\.proof)
        if !sources.isEmpty, let image = source.imageName {
            proofs += try await metadata.proofs(ofImage: try Reference(parsing: image), session)
        }
        await node.solver.noteAccess(of: id) { [proofs] in
            $0.add(resolved: sources, name: name)
            $0.proofs.formUnion(proofs)
            $0.requests.formUnion(RequestAccess(origins: origins))
        }
        return resolved
    }
}
