internal import CacheMap
internal import ClusterModel
internal import DockerfileFrontend
internal import Exporters
internal import Interfaces
internal import LLB
internal import OCI
internal import Provenance
internal import Solver
internal import Synchronization
internal import Tasks
internal import Telemetry

/// Writes the SLSA provenance of a build's results.
struct ProvenanceWriter: Sendable {
    /// The limits of a graph, with its source files, for `mode=max`.
    ///
    /// Consumers of an image's provenance must download all of it.
    static let graphBytesMax = 8 << 20
    static let stepsMax = 10_000
    /// The most concurrent lookups of cache records at peers.
    private static let concurrentLookupsMax = 32

    let build: Build
    private var node: Coordinator { build.node }
    /// The largest provenance of one platform.
    var bytesMax = 32 << 20
    /// Whether the client requested the provenance, and so gets a warning if it falls back to `mode=min`.
    var isRequested = true

    /// Returns each platform's predicate as JSON, by platform id.
    ///
    /// It no longer depends on the solver.
    typealias Writing = @Sendable () throws -> [String: [UInt8]]

    /// Returns the result with the provenance that the client requested, if any.
    ///
    /// - Throws: `BuildError` if the provenance is too large even with `mode=min`, or must list a source that has no
    ///   digest.
    func attested(_ result: BuildResult) async throws -> BuildResult {
        guard let options = try Self.options(of: build.request) else { return result }
        let span = Span.begin("create provenance attestation")
        defer { span?.end() }
        if !options.unknown.isEmpty {
            build.progress.warn(
                "reading the provenance options",
                "\(options.unknown.joined(separator: ", ")): unknown provenance option; it is ignored")
        }
        let texts = try await writing(of: result, as: options)()
        // The history record has the usage of steps, so it needs provenance of its own if this lacks it.
        if (options.capturesUsage && options.mode == .max) || build.progress.usages.isEmpty {
            build.keep(provenance: texts, options.version.predicateType, of: result)
        }
        var result = result
        for (platform, text) in texts {
            result.attestations[platform, default: []].append(
                Attestation(
                    predicateType: options.version.predicateType, contents: .bytes(text), path: options.filename,
                    metadata: [
                        "reason": Array("provenance".utf8),
                        "inline-only": Array((options.isInlineOnly ? "true" : "false").utf8),
                    ]))
        }
        return result
    }

    /// Parses a request's provenance options; nil if it requests no provenance.
    ///
    /// - Throws: `BuildError` for an invalid option.
    static func options(of request: BuildRequest) throws(BuildError) -> ProvenanceOptions? {
        do { return try ProvenanceOptions.of(request.attributes) } catch { throw BuildError("\(error)") }
    }

    /// Prepares the provenance for the history record, regardless of the client's options.
    func recorded(of result: BuildResult) async throws -> Writing {
        var (writer, options) = (self, ProvenanceOptions())
        writer.isRequested = false
        options.capturesUsage = true
        options.builderID = (try? ProvenanceOptions.of(build.request.attributes))?.builderID ?? ""
        return try await writer.writing(of: result, as: options)
    }

    /// Captures the data of each platform's result.
    ///
    /// The results must be solved; an empty one has no provenance.
    private func writing(of result: BuildResult, as options: ProvenanceOptions) async throws -> Writing {
        if case .none = result.references { return { [:] } }
        let platforms = try ResultPlatforms(result.metadata).entries
        let capture = await capture(isModeMax: options.mode == .max)
        var known: [String: (facts: ProvenanceCapture, reference: BuildReference)] = [:]
        for entry in platforms {
            guard let reference = result.nonEmptyReference(for: entry.id) else { continue }
            let others = result.isMultiPlatform ? platforms.map(\.platform) : []
            known[entry.id] = (facts(of: reference, in: result, for: entry.platform, of: others, capture), reference)
        }
        return { [known] in try known.mapValues { try text($0.facts, of: $0.reference, capture, as: options) } }
    }

    /// Encodes one predicate.
    ///
    /// If `mode=max` would be too large, it falls back to `mode=min` with a warning.
    private func text(
        _ facts: ProvenanceCapture, of reference: BuildReference, _ capture: BuildCapture, as options: ProvenanceOptions
    ) throws -> [UInt8] {
        func write(_ options: ProvenanceOptions) throws -> [UInt8] {
            do {
                return try ProvenancePredicate(facts, of: reference.definition, in: capture.run, as: options)
                    .json(options.version)
            } catch {
                var failure = BuildError("\(error)")
                if options.requiresCompleteMaterials {
                    failure.incompleteMaterials = Array(
                        (facts.proxyGaps ?? []).prefix(ProvenancePredicate.gapsShownMax))
                }
                throw failure
            }
        }
        var options = options
        if options.mode == .max {
            var excess = "the build's graph has more than \(Self.stepsMax) steps or \(Self.graphBytesMax >> 20) MiB"
            if Self.isShort(reference.definition) {
                let whole = try write(options)
                if whole.count <= bytesMax { return whole }
                excess = "it would have \(whole.count >> 20) MiB, more than the \(bytesMax >> 20) MiB allowed"
            }
            options.mode = .min
            let text = "the provenance falls back to mode=min, without steps, source files and build arguments: "
            if isRequested { build.progress.warn("writing the provenance", text + excess) }
        }
        let short = try write(options)
        guard short.count <= bytesMax else {
            throw BuildError(
                "the provenance has \(short.count >> 20) MiB even with mode=min, more than the "
                    + "\(bytesMax >> 20) MiB allowed: build with fewer or shorter options, or with --provenance=false")
        }
        return short
    }

    private static func isShort(_ definition: Pb_Definition) -> Bool {
        var (bytes, steps) = (0, 0)
        func add(_ definition: Pb_Definition) {
            bytes += definition.def.reduce(0) { $0 + $1.count }
            steps += definition.def.count
        }
        add(definition)
        for info in definition.source.infos {
            bytes += info.data.count
            add(info.definition)
        }
        return bytes <= graphBytesMax && steps <= stepsMax
    }

    // MARK: Capture

    /// The data that all results of a build share.
    private struct BuildCapture: Sendable {
        var run: BuildInvocation
        /// The sources that the build read, by solved reference.
        var facts: [String: ProvenanceCapture] = [:]
    }

    /// `isModeMax` includes the layers of each step.
    private func capture(isModeMax: Bool) async -> BuildCapture {
        var run = BuildInvocation(
            id: build.request.reference, started: build.progress.started, finished: UnixTime.now(),
            platform: node.settings.platforms.first ?? .host, dockerfileVersion: DockerfileBuild.version)
        run.client = build.request.identity.client
        run.scope = build.request.identity.scope
        run.customFields = node.settings.provenanceFields
        run.compatibilityVersion = build.request.compatibility.rawValue
        let report = build.progress.report(reference: build.request.reference, coordinator: "", name: { _ in "" })
        for vertex in report.vertices {
            guard let digest = Digest(vertex.digest) else { continue }
            run.placements[digest] = BuildInvocation.StepPlacement(node: vertex.node, outcome: vertex.outcome.rawValue)
        }
        run.usages = build.progress.usages
        let outcomes = await node.solver.outcomes(for: build.id)
        if isModeMax { run.outputs = await outputs(outcomes) }
        var capture = BuildCapture(run: run)
        var pins: [Digest: ProvenanceCapture.Pin] = [:]
        for (id, graph) in build.graphs {
            guard let target = graph.target, outcomes[target.vertex]?.result != nil else { continue }
            for vertex in graph.vertices where pins[vertex.digest] == nil {
                pins[vertex.digest] = await pin(of: vertex)
            }
            var facts = ProvenanceCapture()
            facts.add(graph, pins: pins, captures: build.proxy.captures.withLock(\.self))
            capture.facts[id] = facts
        }
        return capture
    }

    /// The layers of each vertex, including the vertices that the build skipped because a later one was cached.
    ///
    /// Peers are asked for their records only if the client requested provenance: the history record of every build has
    /// provenance too, and must not cost a round trip per step.
    private func outputs(
        _ outcomes: [Digest: (key: CacheKey?, result: VertexResult?)]
    ) async -> [Digest: [LayerChain?]] {
        guard outcomes.count <= Self.stepsMax else { return [:] }
        let secret = await node.solver.secretVertices(of: build.id)
        let readable: @Sendable (Digest) -> ScopedRecords = {
            node.solver.readable(in: build.request.identity.scope, by: [build.id], isSecret: secret.contains($0))
        }
        var results: [Digest: VertexResult] = [:]
        for (vertex, outcome) in outcomes {
            results[vertex] = outcome.result
            if outcome.result == nil, let key = outcome.key {
                results[vertex] = await readable(vertex).local(key)?.result
            }
        }
        let missing = isRequested ? outcomes.filter { results[$0.key] == nil }.compactMapValues(\.key) : [:]
        let found = await missing.concurrentMap(limit: Self.concurrentLookupsMax) {
            ($0.key, await readable($0.key).find($0.value, queriesAll: true)?.result)
        }
        for (vertex, result) in found { results[vertex] = result }
        return results.mapValues(\.outputs)
    }

    /// The digest or commit that a source resolved to, from the session's cache; nil if it needs no pin or has none.
    private func pin(of vertex: Vertex) async -> ProvenanceCapture.Pin? {
        guard let source = vertex.source, source.imageName != nil || source.isHTTP || source.isGit,
            !source.identifier.hasPrefix("http://buildkit-session/"), Digest(inNameOf: source) == nil
        else { return nil }
        let resolved = try? await node.metadata.serving(build.request.identity).resolve(
            source, platform: vertex.platform ?? .host, resolveMode: "", needsConfig: false,
            session: build.request.session)
        if let commit = resolved?.commit { return .commit(commit.commit ?? commit.object) }
        return resolved?.digest.map { .digest($0) }
    }

    private func facts(
        of reference: BuildReference, in result: BuildResult, for platform: Platform, of platforms: [Platform],
        _ capture: BuildCapture
    ) -> ProvenanceCapture {
        let origin = build.requests.origin(of: reference.id)
        var facts = capture.facts[reference.id] ?? ProvenanceCapture()
        // The build's other results have their own provenance.
        let results = Set(result.allReferences.map(\.id))
        for id in Set(origin.references).subtracting(results).sorted() {
            if let other = capture.facts[id] { facts.merge(other) }
        }
        var lookedUp = ProvenanceSources()
        for image in origin.images { lookedUp.add(image) }
        if !platforms.isEmpty { lookedUp.keepImages(for: platform, of: platforms) }
        facts.sources.merge(lookedUp)
        facts.sources.removePinnedDuplicates()
        guard let call = origin.call else { return facts }
        facts.request = call.description(facts.sources)
        // Includes the client's own request if a frontend that it ran produced the result.
        let root = build.requests.root.description(facts.sources)
        if root != facts.request, !root.isEmpty { facts.request.request.root = .request(root) }
        return facts
    }
}

extension Digest {
    /// Parses the digest in an image name, `NAME@sha256:…`.
    fileprivate init?(inNameOf source: Pb_SourceOp) {
        guard let at = source.identifier.lastIndex(of: "@") else { return nil }
        self.init(String(source.identifier[source.identifier.index(after: at)...]))
    }
}
