internal import GoFormats
package import OCI

/// SLSA provenance v1 of one platform's result, with BuildKit's names for what SLSA leaves open.
package struct ProvenancePredicate: Sendable, Encodable {
    package struct BuildDefinition: Sendable, Encodable {
        /// Says how readers are to take all that is not SLSA's.
        package var buildType = "https://github.com/moby/buildkit/blob/master/docs/attestations/slsa-definitions.md"
        package var externalParameters: RequestDescription
        package var internalParameters: InternalParameters
        package var resolvedDependencies: [Material]?
    }

    package struct InternalParameters: Sendable, Encodable {
        package var buildConfig: BuildSteps?
        package var builderPlatform: String
        package var dockerfileVersion: String?
        /// On the same level as the others.
        package var added = OperatorFields()

        package func encode(to encoder: any Encoder) throws {
            var fields = encoder.container(keyedBy: FieldName.self)
            for (name, value) in added.members { try fields.encode(value, forKey: FieldName(name)) }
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
        /// Whether others could run the build without a network; left out unless true, as the last one.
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

    /// What belongs to the result more than to the request.
    package struct Details: Sendable, Encodable {
        /// Version of the source as the client says it.
        package var vcs: [String: String]?
        package var source: SourceMap?
        /// Blobs of what each step's output consists of, by `STEP:OUTPUT`; several where it had several forms.
        package var layers: [String: [[Descriptor]]]?
        /// The names of the same layers in the cluster: equal trees have equal names, however they are packed.
        package var layerNames: [String: [Digest]]?

        private enum CodingKeys: String, CodingKey {
            case vcs, source, layers
            case layerNames = "peerbuild_layers"
        }
    }

    package var buildDefinition: BuildDefinition
    package var runDetails: RunDetails
}
