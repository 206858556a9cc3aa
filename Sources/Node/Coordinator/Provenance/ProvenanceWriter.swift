internal import CacheMap
internal import ClusterModel
internal import DockerfileFrontend
internal import Exporters
internal import Interfaces
internal import LLB
internal import OCI
internal import Provenance
internal import Solver
internal import Telemetry

/// Writes down how the results of a build came to be.
struct ProvenanceWriter: Sendable {
    /// Longest graph with its source files that is told whole, and most steps of one.
    ///
    /// Whoever reads the provenance of an image has to take all of it.
    static let graphBytesMax = 8 << 20
    static let stepsMax = 10_000
    /// Lookups of cache records at peers that are in flight at once.
    private static let concurrentLookupsMax = 32

    let build: Build
    let node: Coordinator
    /// Longest provenance of one platform.
    var bytesMax = 32 << 20
    /// Whether the client hears that a provenance is shorter than it has asked for.
    var isRequested = true

    /// Gives the predicate of each platform's result as JSON, by platform id; it needs nothing of the solver any more.
    typealias Writing = @Sendable () throws -> [String: [UInt8]]

    /// The result with the provenance that the client asked for, if it did.
    ///
    /// - Throws: `BuildError` when the provenance is too long even as `mode=min`, or has to name sources without a digest.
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
        build.keep(provenance: texts, options.version.predicateType, of: result)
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

    /// What a request says of provenance; nil when it wants none.
    ///
    /// - Throws: `BuildError` for an option that makes no sense.
    static func options(of request: BuildRequest) throws(BuildError) -> ProvenanceOptions? {
        do { return try ProvenanceOptions.of(request.attributes) } catch { throw BuildError("\(error)") }
    }

    /// The provenance that the record of a build keeps, whatever the client asked for.
    func recorded(of result: BuildResult) async throws -> Writing {
        var (writer, options) = (self, ProvenanceOptions())
        writer.isRequested = false
        options.builderID = (try? ProvenanceOptions.of(build.request.attributes))?.builderID ?? ""
        return try await writer.writing(of: result, as: options)
    }

    /// Gathers the facts of each platform's result.
    ///
    /// An empty file system has none. The results have to be there.
    private func writing(of result: BuildResult, as options: ProvenanceOptions) async throws -> Writing {
        if case .none = result.references { return { [:] } }
        let platforms = try ResultPlatforms(result.metadata).entries
        let journal = await journal(isModeMax: options.mode == .max)
        var known: [String: (facts: ProvenanceCapture, reference: BuildReference)] = [:]
        for entry in platforms {
            let reference: BuildReference? =
                switch result.references {
                case .none: nil
                case .single(let reference): reference
                case .platforms(let references): references[entry.id]
                }
            guard let reference, !reference.isScratch else { continue }
            let others = result.isMultiPlatform ? platforms.map(\.platform) : []
            known[entry.id] = (facts(of: reference, in: result, for: entry.platform, of: others, journal), reference)
        }
        return { [known] in try known.mapValues { try text($0.facts, of: $0.reference, journal, as: options) } }
    }

    /// With `mode=max`, what would be too long is told as with `mode=min`, and the build's progress says so.
    private func text(
        _ facts: ProvenanceCapture, of reference: BuildReference, _ journal: BuildRecord, as options: ProvenanceOptions
    ) throws -> [UInt8] {
        func write(_ options: ProvenanceOptions) throws -> [UInt8] {
            do {
                return try ProvenancePredicate(facts, of: reference.definition, in: journal.run, as: options)
                    .json(options.version)
            } catch {
                throw BuildError("\(error)")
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

    // MARK: Facts

    /// What the results of a build have in common.
    private struct BuildRecord: Sendable {
        var run: BuildInvocation
        /// What the build read, by reference, for those that were carried out.
        var facts: [String: ProvenanceCapture] = [:]
    }

    /// `isWhole` asks for what only `mode=max` tells.
    private func journal(isModeMax: Bool) async -> BuildRecord {
        var run = BuildInvocation(
            id: build.request.reference, started: build.progress.started, finished: UnixTime.now(),
            platform: node.platforms.first ?? .host, dockerfileVersion: DockerfileBuild.version)
        run.customFields = node.provenanceFields
        run.compatibilityVersion = build.request.compatibility.rawValue
        let report = build.progress.report(reference: build.request.reference, coordinator: "", name: { _ in "" })
        for vertex in report.vertices {
            guard let digest = Digest(vertex.digest) else { continue }
            run.placements[digest] = BuildInvocation.StepPlacement(node: vertex.node, outcome: vertex.outcome.rawValue)
        }
        let outcomes = await node.solver.outcomes(for: build.id)
        if isModeMax { run.outputs = await outputs(outcomes) }
        var journal = BuildRecord(run: run)
        var pins: [Digest: ProvenanceCapture.Pin] = [:]
        for (id, graph) in build.graphs {
            guard let target = graph.target, outcomes[target.vertex]?.result != nil else { continue }
            for vertex in graph.vertices where pins[vertex.digest] == nil {
                pins[vertex.digest] = await pin(of: vertex)
            }
            var facts = ProvenanceCapture()
            facts.add(graph, pins: pins)
            journal.facts[id] = facts
        }
        return journal
    }

    /// The layers of each vertex, including the vertices that the build skipped because a later one was cached.
    ///
    /// Peers are asked for their records only if the client requested provenance: the history record of every build has
    /// provenance too, and must not cost a round trip per step.
    private func outputs(
        _ outcomes: [Digest: (key: CacheKey?, result: VertexResult?)]
    ) async -> [Digest: [[BuildInvocation.Layer]?]] {
        guard outcomes.count <= Self.stepsMax else { return [:] }
        var results = outcomes.compactMapValues { $0.result ?? $0.key.flatMap(node.solver.recorded) }
        let missing = isRequested ? outcomes.filter { results[$0.key] == nil }.compactMapValues(\.key) : [:]
        await withTaskGroup(of: (Digest, VertexResult?).self) { group in
            for (index, (vertex, key)) in missing.enumerated() {
                if index >= Self.concurrentLookupsMax, let (done, result) = await group.next() {
                    results[done] = result
                }
                group.addTask { (vertex, await node.solver.record(of: key)?.result) }
            }
            for await (done, result) in group { results[done] = result }
        }
        return results.mapValues { result in
            result.outputs.map { $0?.layers.map { BuildInvocation.Layer(name: $0.id, blob: $0.blob) } }
        }
    }

    /// What a source was when the build read it, as its session remembers; nil for what needs no pin, or has none.
    private func pin(of vertex: Vertex) async -> ProvenanceCapture.Pin? {
        guard let source = vertex.source, source.imageName != nil || source.isHTTP || source.isGit,
            !source.identifier.hasPrefix("http://buildkit-session/"), Digest(inNameOf: source) == nil
        else { return nil }
        let resolved = try? await node.metadata.resolve(
            source, platform: vertex.platform ?? .host, resolveMode: "", needsConfig: false,
            session: build.request.session)
        if let commit = resolved?.commit { return .commit(commit.commit ?? commit.object) }
        return resolved?.digest.map { .digest($0) }
    }

    private func facts(
        of reference: BuildReference, in result: BuildResult, for platform: Platform, of platforms: [Platform],
        _ journal: BuildRecord
    ) -> ProvenanceCapture {
        let origin = build.requests.origin(of: reference.id)
        var facts = journal.facts[reference.id] ?? ProvenanceCapture()
        // Other results of the build have a provenance of their own.
        let results = Set(result.allReferences.map(\.id))
        for id in Set(origin.references).subtracting(results).sorted() {
            if let other = journal.facts[id] { facts.merge(other) }
        }
        var lookedUp = ProvenanceSources()
        for image in origin.images { lookedUp.add(image) }
        if !platforms.isEmpty { lookedUp.keepImages(for: platform, of: platforms) }
        facts.sources.merge(lookedUp)
        facts.sources.removePinnedDuplicates()
        guard let call = origin.call else { return facts }
        facts.request = call.description(facts.sources)
        // The client's own request, where a frontend that it ran made the result.
        let root = build.requests.root.description(facts.sources)
        if root != facts.request, !root.isEmpty { facts.request.request.root = .request(root) }
        return facts
    }
}

extension Digest {
    /// The digest in the name of an image, `NAME@sha256:…`.
    fileprivate init?(inNameOf source: Pb_SourceOp) {
        guard let at = source.identifier.lastIndex(of: "@") else { return nil }
        self.init(String(source.identifier[source.identifier.index(after: at)...]))
    }
}
