internal import ClusterModel
internal import FoundationEssentials
internal import GoFormats
package import LLB
internal import OCI

/// The SLSA provenance of one platform's result, with BuildKit's extensions.
package struct ProvenancePredicate: Sendable {
    /// BuildKit's metadata about the result.
    struct Details: Sendable, Encodable {
        /// Version control information, as supplied by the client.
        var vcs: [String: String]?
        var source: SourceMap?
        /// The layer blobs of each `STEP:OUTPUT`, with one list per compression variant.
        var layers: [String: [[Descriptor]]]?
        /// The cluster's IDs of the same layers, which do not depend on compression.
        var layerNames: [String: [Digest]]?
        var network: Network?

        private enum CodingKeys: String, CodingKey {
            case vcs, source, layers, network
            case layerNames = "peerbuild_layers"
        }
    }

    /// Says that steps used the recording proxy.
    struct Network: Sendable, Encodable {
        var mode = "proxy"
        var proxy: [String: [ProxyCapture.Incomplete]]?
    }

    /// The most requests that an error about incomplete materials names.
    package static let gapsShownMax = 10
    /// The built-in frontend, whose version is recorded.
    private static let dockerfileFrontend = "dockerfile.v0"

    private let facts: ProvenanceCapture
    private let run: BuildInvocation
    private let options: ProvenanceOptions
    private(set) var parameters: RequestDescription
    /// Whether `parameters` has the frontend and all its options.
    private(set) var isRequestComplete: Bool
    private(set) var steps: BuildSteps?
    private(set) var details = Details()

    /// Creates the predicate of a result; `definition` is included only with `mode=max`.
    ///
    /// - Throws: `ProvenanceError` if complete materials are required and a source cannot be identified.
    package init(
        _ facts: ProvenanceCapture, of definition: Pb_Definition, in run: BuildInvocation, as options: ProvenanceOptions
    ) throws(ProvenanceError) {
        guard facts.hasCompleteMaterials || !options.requiresCompleteMaterials else {
            let requests = (facts.proxyGaps ?? []).prefix(Self.gapsShownMax).map {
                "\($0.uri ?? $0.name ?? "") (\($0.reason))"
            }
            throw .incomplete(
                facts.sources.directories.sorted() + requests + (facts.hasUnknownSources ? ["others"] : []))
        }
        self.facts = facts
        self.run = run
        self.options = options
        parameters = facts.fullRequest
        isRequestComplete = parameters.request.frontend != nil
        parameters.request.compatibilityVersion = run.compatibilityVersion
        details.vcs = parameters.removeVCSLabels().nonEmpty
        if var gaps = facts.proxyGaps {
            // Commands can contain build arguments, which `mode=min` omits.
            if options.mode == .min { for index in gaps.indices { gaps[index].name = nil } }
            details.network = Network(proxy: gaps.isEmpty ? nil : ["incomplete": gaps])
        }
        switch options.mode {
        case .min: if parameters.reduce() { isRequestComplete = false }
        case .max:
            let usages = options.capturesUsage ? run.usages.mapValues { ResourceUsage($0.usage, ended: $0.ended) } : [:]
            let all = try BuildSteps(definition, placements: run.placements, usages: usages)
            steps = all.llbDefinition.isEmpty ? nil : all
            details.source = try SourceMap(definition, steps: all)
            addLayers(of: all)
        }
    }

    private mutating func addLayers(of steps: BuildSteps) {
        var names: [String: [Digest]] = [:]
        var blobs: [String: [[Descriptor]]] = [:]
        for (vertex, outputs) in run.outputs {
            guard let step = steps.step(of: vertex) else { continue }
            for (output, chain) in outputs.enumerated() {
                guard let layers = chain?.layers, !layers.isEmpty else { continue }
                names["\(step):\(output)"] = layers.map(\.id)
                let known = layers.compactMap(\.blob)
                if known.count == layers.count { blobs["\(step):\(output)"] = [known] }
            }
        }
        details.layers = blobs.nonEmpty
        details.layerNames = names.nonEmpty
    }

    /// Encodes the predicate in the given SLSA version.
    package func json(_ version: ProvenanceOptions.Version) throws(ProvenanceError) -> [UInt8] {
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.prettyPrinted, .sortedKeys, .withoutEscapingSlashes]
        do { return [UInt8](try encoder.encode(version == .v1 ? v1 : v02)) } catch { throw .unreadable("\(error)") }
    }

    /// Whether the build could run without network access; omitted unless true.
    private var isHermetic: Bool? { facts.hasCompleteMaterials && !facts.usesNetwork ? true : nil }

    private var dockerfileVersion: String? {
        parameters.request.frontend == Self.dockerfileFrontend ? run.dockerfileVersion.nonEmpty : nil
    }

    private var started: String { Timestamp(unixNanoseconds: run.started).rfc3339FixedWidth }
    private var finished: String { Timestamp(unixNanoseconds: run.finished).rfc3339FixedWidth }

    private var v1: NamedFields {
        let isReproducible: Bool? = options.isReproducible ? true : nil
        let internalParameters = NamedFields(
            [
                "buildConfig": steps, "builderPlatform": run.platform.description,
                "dockerfileVersion": dockerfileVersion, "peerbuild_identity": run.client.nonEmpty,
                "peerbuild_scope": run.scope.path.nonEmpty,
            ],
            custom: run.customFields)
        let definition = NamedFields([
            "buildType": "https://github.com/moby/buildkit/blob/master/docs/attestations/slsa-definitions.md",
            "externalParameters": parameters, "internalParameters": internalParameters,
            "resolvedDependencies": facts.sources.materials.nonEmpty,
        ])
        let completeness = ["request": isRequestComplete, "resolvedDependencies": facts.hasCompleteMaterials]
        let metadata = NamedFields([
            "invocationId": run.id, "startedOn": started, "finishedOn": finished, "buildkit_metadata": details,
            "buildkit_hermetic": isHermetic, "buildkit_completeness": completeness,
            "buildkit_reproducible": isReproducible,
        ])
        let runDetails = NamedFields(["builder": NamedFields(["id": options.builderID]), "metadata": metadata])
        return NamedFields(["buildDefinition": definition, "runDetails": runDetails])
    }

    /// SLSA provenance v0.2 for older verifiers: the same data as v1 in a different structure.
    private var v02: NamedFields {
        let source = parameters.configSource
        let environment = NamedFields(
            [
                "platform": run.platform.description, "dockerfileVersion": dockerfileVersion,
                "peerbuild_identity": run.client.nonEmpty, "peerbuild_scope": run.scope.path.nonEmpty,
            ], custom: run.customFields)
        let invocation = NamedFields([
            "configSource": NamedFields(["uri": source.uri, "digest": source.digest, "entryPoint": source.path]),
            "parameters": parameters.request, "environment": environment,
        ])
        let completeness = [
            "parameters": isRequestComplete, "environment": true, "materials": facts.hasCompleteMaterials,
        ]
        let metadata = NamedFields([
            "buildInvocationID": run.id, "buildStartedOn": started, "buildFinishedOn": finished,
            "completeness": completeness, "reproducible": options.isReproducible,
            "https://mobyproject.org/buildkit@v1#metadata": details,
            "https://mobyproject.org/buildkit@v1#hermetic": isHermetic,
        ])
        return NamedFields([
            "builder": NamedFields(["id": options.builderID]), "buildType": "https://mobyproject.org/buildkit@v1",
            "invocation": invocation, "buildConfig": steps, "metadata": metadata,
            "materials": facts.sources.materials.nonEmpty,
        ])
    }
}
