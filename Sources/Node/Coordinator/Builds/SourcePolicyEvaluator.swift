internal import Admission
internal import ClusterModel
internal import GitSource
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver
internal import SourcePolicies
internal import Tasks

/// Applies a build's source policies: first the rules in the request, then the client's policy session.
///
/// The coordinator evaluates them before it resolves a source, so that no cache key, cache record or other node ever
/// sees a source that is denied or replaced.
struct SourcePolicyEvaluator: Sendable {
    /// The most policy requests per source, including conversions, because a policy may loop.
    static let requestsMax = 10
    /// The most sources of a graph that are checked concurrently.
    static let concurrentChecksMax = 64

    let request: BuildRequest
    /// What the matching of rules and their memory are charged to.
    var account: (any DiskAccount)?
    var memory = Share.unlimited
    /// Resolves the source metadata that a policy requests.
    let resolve: @Sendable (SourceQuery) async throws -> ResolvedSource

    /// Validates a definition and returns its graph, with the build's policies and `more` applied to its sources.
    func evaluate(_ definition: Pb_Definition, _ more: [SourcePolicy]) async throws -> DefinitionGraph {
        let graph = try DefinitionGraph(definition)
        guard isNeeded(more) else { return graph }
        let sources = graph.vertices.filter { $0.source != nil }
        let ruled = try await withRules(more) { rules in
            try await sources.concurrentMap(limit: Self.concurrentChecksMax) {
                try await evaluate($0, in: graph, rules)
            }
        }
        var replaced: [Digest: Pb_SourceOp] = [:]
        for (vertex, source) in zip(sources, ruled) where source != vertex.operation.source {
            replaced[vertex.digest] = source
        }
        return replaced.isEmpty ? graph : try DefinitionGraph(try definition.replacing(replaced))
    }

    private func evaluate(
        _ vertex: Vertex, in graph: DefinitionGraph, _ rules: SourcePolicyEngine
    ) async throws -> Pb_SourceOp {
        do {
            return try await evaluate(SourceQuery(vertex.operation.source, platform: vertex.platform), rules)
        } catch {
            try Task.checkCancellation()
            var failure = error as? BuildError ?? BuildError("\(error)")
            failure.message = "error evaluating the source policy: " + failure.message
            failure.sources = graph.locations(of: vertex.digest).map {
                BuildError.SourceLocation(info: $0.info, ranges: $0.ranges)
            }
            throw failure
        }
    }

    /// Applies the policies to a single source and returns the source to read.
    func evaluate(_ query: SourceQuery, _ more: [SourcePolicy]) async throws -> Pb_SourceOp {
        guard isNeeded(more) else { return query.source }
        do {
            return try await withRules(more) { try await evaluate(query, $0) }
        } catch {
            try Task.checkCancellation()
            var failure = error as? BuildError ?? BuildError("\(error)")
            failure.message = "could not resolve image due to policy: " + failure.message
            throw failure
        }
    }

    /// How the steps of a build with these policies use the recording proxy.
    var proxyNetwork: ProxyNetwork {
        let fingerprint = SourcePolicyEngine.fingerprint(of: request.sourcePolicies)
        let prefix = request.policySession.isEmpty ? "" : ProxyNetwork.sessionPrefix
        return isNeeded([]) ? .judged(rules: prefix + Digest.of(Array(fingerprint.utf8)).description) : .recorded
    }

    /// Judges a request to the recording proxy as an HTTP source; any failure denies it.
    func judge(proxyRequest url: String) async throws -> ProxyDecision {
        var source = Pb_SourceOp()
        source.identifier = url
        do {
            let ruled = try await withRules([]) { try await evaluate(SourceQuery(source, platform: nil), $0) }
            guard ruled.attrs.isEmpty else { return .deny(reason: "a source policy can convert only the URL") }
            return .allow(url: ruled.identifier)
        } catch {
            try Task.checkCancellation()
            let failure = error as? BuildError ?? BuildError("\(error)")
            return .deny(reason: ([failure.message] + failure.denyMessages).joined(separator: "; "))
        }
    }

    private func isNeeded(_ more: [SourcePolicy]) -> Bool {
        (request.sourcePolicies + more).contains { !$0.rules.isEmpty } || !request.policySession.isEmpty
    }

    /// Compiles the rules of the build's policies and of `more`, and charges their memory while `body` runs.
    private func withRules<Value>(
        _ more: [SourcePolicy], _ body: (SourcePolicyEngine) async throws -> Value
    ) async throws -> Value {
        let (policies, charge) = (request.sourcePolicies + more, memory.charge())
        defer { charge.end() }
        do throws(ShareExceeded) { try charge.add(SourcePolicyEngine.memoryBytes(of: policies)) } catch {
            throw BuildError("the source policy has too many patterns: \(error)")
        }
        return try await body(try await Computation.run(for: account) { SourcePolicyEngine(policies) })
    }

    private func apply(_ rules: SourcePolicyEngine, to source: Pb_SourceOp) async throws -> Pb_SourceOp {
        try await Computation.run(for: account) { try Self.apply(rules, to: source) }
    }

    private func evaluate(_ query: SourceQuery, _ rules: SourcePolicyEngine) async throws -> Pb_SourceOp {
        var source = try await apply(rules, to: query.source)
        guard !request.policySession.isEmpty else { return source }
        let client = try await client()
        var known: ResolvedSource?
        for _ in 0..<Self.requestsMax {
            switch try await client.checkPolicy(of: source, platform: query.platform, known: known) {
            case .allow: return source
            case .deny(let action, let messages):
                // Clients match this text.
                var error = BuildError("source \"\(source.identifier)\" not allowed by policy: action \(action)")
                error.denyMessages = messages
                throw error
            case .convert(let other):
                source = try await apply(rules, to: other)
                known = nil
            case .needsMetadata(let question):
                guard question.source.identifier == source.identifier, question.source.attrs == source.attrs else {
                    throw BuildError(
                        "policy requested different source identifier: "
                            + "\"\(question.source.identifier)\" != \"\(source.identifier)\"")
                }
                known = try await resolve(question)
            }
        }
        throw BuildError("too many policy requests: no decision about \(source.identifier) after \(Self.requestsMax)")
    }

    private func client() async throws -> any ClientSession {
        if let session = request.session, session.id == request.policySession { return session }
        guard let session = try await request.findSession(request.policySession) else {
            throw BuildError(
                "no active session for \(request.policySession): context deadline exceeded; "
                    + "this session provides the build's source policy")
        }
        return session
    }

    /// Applies the rules to each spelling of a source; a denial of any spelling denies the source.
    private static func apply(_ rules: SourcePolicyEngine, to source: Pb_SourceOp) throws -> Pb_SourceOp {
        var names = spellings(of: source)
        let last = names.removeLast()
        for name in names {
            let ruled = try rules.apply(to: name)
            // The remaining evaluation applies to the replacement.
            if ruled != name { return try rules.apply(to: spellings(of: ruled).last ?? ruled) }
        }
        return try rules.apply(to: last)
    }

    /// Returns the identifiers by which rules may name a source: an image's full name, or a repository's URL.
    ///
    /// There is at least one. The last is canonical, however the client writes the host.
    private static func spellings(of source: Pb_SourceOp) -> [Pb_SourceOp] {
        var result = source
        if let name = source.imageName {
            if let reference = try? Reference(parsing: name) {
                result.identifier = Pb_SourceOp(image: reference).identifier
            }
        } else if source.isGit {
            guard let request = try? GitRequest(identifier: source.identifier, attributes: source.attrs) else {
                return [source]
            }
            let names = [request.writtenIdentifier, request.identifier]
            return (names[0] == names[1] ? [names[1]] : names).map { name in
                var result = source
                result.identifier = name
                let renamed = try? GitRequest(identifier: name, attributes: source.attrs)
                // The identifier itself has a transport or credentials.
                if renamed?.remote != request.remote { result.attrs["git.fullurl"] = request.remote.url }
                return result
            }
        }
        return [result]
    }
}
