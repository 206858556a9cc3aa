internal import FoundationEssentials
internal import GoFormats
package import LLB
package import OCI

/// The SLSA v1 provenance of one platform's result, with BuildKit's extensions.
package struct ProvenancePredicate: Sendable, Encodable {
    package struct BuildDefinition: Sendable, Encodable {
        /// The URI that defines the BuildKit-specific fields.
        package var buildType = "https://github.com/moby/buildkit/blob/master/docs/attestations/slsa-definitions.md"
        package var externalParameters: RequestDescription
        package var internalParameters: InternalParameters
        package var resolvedDependencies: [Material]?
    }

    package struct InternalParameters: Sendable, Encodable {
        package var buildConfig: BuildSteps?
        package var builderPlatform: String
        package var dockerfileVersion: String?
        /// Encoded at the same level as the other fields.
        package var customFields = CustomProvenanceFields()

        package func encode(to encoder: any Encoder) throws {
            var fields = encoder.container(keyedBy: FieldName.self)
            for (name, value) in customFields.members { try fields.encode(value, forKey: FieldName(name)) }
            try fields.encodeIfPresent(buildConfig, forKey: FieldName("buildConfig"))
            try fields.encode(builderPlatform, forKey: FieldName("builderPlatform"))
            try fields.encodeIfPresent(dockerfileVersion, forKey: FieldName("dockerfileVersion"))
        }
    }

    package struct RunDetails: Sendable, Encodable {
        package var builder: Builder
        package var metadata: Metadata
    }

    package struct Builder: Sendable, Hashable, Encodable {
        package var id: String
    }

    package struct Metadata: Sendable, Encodable {
        package var invocationId: String
        package var startedOn: String
        package var finishedOn: String
        package var details: Details
        /// Whether the build could run without network access.
        ///
        /// Like `isReproducible`, omitted unless true.
        package var isHermetic: Bool?
        package var completeness: Completeness
        package var isReproducible: Bool?

        private enum CodingKeys: String, CodingKey {
            case invocationId, startedOn, finishedOn
            case details = "buildkit_metadata"
            case isHermetic = "buildkit_hermetic"
            case completeness = "buildkit_completeness"
            case isReproducible = "buildkit_reproducible"
        }
    }

    package struct Completeness: Sendable, Hashable, Encodable {
        package var request: Bool
        package var resolvedDependencies: Bool
    }

    /// BuildKit's metadata about the result.
    package struct Details: Sendable, Encodable {
        /// Version control information, as supplied by the client.
        package var vcs: [String: String]?
        package var source: SourceMap?
        /// The layer blobs of each `STEP:OUTPUT`, with one list per compression variant.
        package var layers: [String: [[Descriptor]]]?
        /// The cluster's IDs of the same layers, which do not depend on compression.
        package var layerNames: [String: [Digest]]?

        private enum CodingKeys: String, CodingKey {
            case vcs, source, layers
            case layerNames = "peerbuild_layers"
        }
    }

    package var buildDefinition: BuildDefinition
    package var runDetails: RunDetails

    /// The built-in frontend, whose version is recorded.
    private static let dockerfileFrontend = "dockerfile.v0"

    /// Creates the predicate of a result; `definition` is included only with `mode=max`.
    ///
    /// - Throws: `ProvenanceError.incomplete` if complete materials are required and a source cannot be identified.
    package init(
        _ facts: ProvenanceCapture, of definition: Pb_Definition, in run: BuildInvocation, as options: ProvenanceOptions
    ) throws(ProvenanceError) {
        guard facts.hasCompleteMaterials || !options.requiresCompleteMaterials else {
            throw .incomplete(facts.sources.directories.sorted() + (facts.hasUnknownSources ? ["others"] : []))
        }
        var request = facts.fullRequest
        let labels = request.removeVCSLabels()
        var details = Details(vcs: labels.isEmpty ? nil : labels)
        var steps: BuildSteps?
        var isComplete = request.request.frontend != nil
        switch options.mode {
        case .min: if request.reduce() { isComplete = false }
        case .max:
            let all = try BuildSteps(definition, placements: run.placements)
            steps = all.llbDefinition.isEmpty ? nil : all
            details.source = try SourceMap(definition, steps: all)
        }
        request.request.compatibilityVersion = run.compatibilityVersion
        let materials = facts.sources.materials
        let isDockerfile = request.request.frontend == Self.dockerfileFrontend && !run.dockerfileVersion.isEmpty
        buildDefinition = BuildDefinition(
            externalParameters: request,
            internalParameters: InternalParameters(
                buildConfig: steps, builderPlatform: run.platform.description,
                dockerfileVersion: isDockerfile ? run.dockerfileVersion : nil, customFields: run.customFields),
            resolvedDependencies: materials.isEmpty ? nil : materials)
        runDetails = RunDetails(
            builder: Builder(id: options.builderID),
            metadata: Metadata(
                invocationId: run.id, startedOn: Timestamp(unixNanoseconds: run.started).rfc3339FixedWidth,
                finishedOn: Timestamp(unixNanoseconds: run.finished).rfc3339FixedWidth,
                details: details, isHermetic: facts.hasCompleteMaterials && !facts.usesNetwork ? true : nil,
                completeness: Completeness(request: isComplete, resolvedDependencies: facts.hasCompleteMaterials),
                isReproducible: options.isReproducible ? true : nil))
        if let steps { addLayers(run, steps) }
    }

    private mutating func addLayers(_ run: BuildInvocation, _ steps: BuildSteps) {
        var names: [String: [Digest]] = [:]
        var blobs: [String: [[Descriptor]]] = [:]
        for (vertex, outputs) in run.outputs {
            guard let step = steps.step(of: vertex) else { continue }
            for (output, layers) in outputs.enumerated() {
                guard let layers, !layers.isEmpty else { continue }
                names["\(step):\(output)"] = layers.map(\.name)
                let known = layers.compactMap(\.blob)
                if known.count == layers.count { blobs["\(step):\(output)"] = [known] }
            }
        }
        runDetails.metadata.details.layers = blobs.isEmpty ? nil : blobs
        runDetails.metadata.details.layerNames = names.isEmpty ? nil : names
    }

    /// Encodes the predicate in the given SLSA version.
    package func json(_ version: ProvenanceOptions.Version) throws(ProvenanceError) -> [UInt8] {
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.prettyPrinted, .sortedKeys, .withoutEscapingSlashes]
        do {
            switch version {
            case .v1: return [UInt8](try encoder.encode(self))
            case .v02: return [UInt8](try encoder.encode(ProvenancePredicateV02(self)))
            }
        } catch {
            throw .unreadable("\(error)")
        }
    }
}
