internal import GoFormats

/// SLSA provenance v0.2 for older verifiers: the same data as v1 in a different structure.
package struct ProvenancePredicateV02: Sendable, Encodable {
    package struct Invocation: Sendable, Encodable {
        package var configSource: ConfigSource
        package var parameters: RequestDescription.Parameters
        package var environment: Environment
    }

    package struct ConfigSource: Sendable, Hashable, Encodable {
        package var uri: String?
        package var digest: [String: String]?
        package var entryPoint: String?
    }

    package struct Environment: Sendable, Hashable, Encodable {
        package var platform: String
        package var dockerfileVersion: String?
        package var customFields = CustomProvenanceFields()

        package func encode(to encoder: any Encoder) throws {
            var fields = encoder.container(keyedBy: FieldName.self)
            for (name, value) in customFields.members { try fields.encode(value, forKey: FieldName(name)) }
            try fields.encode(platform, forKey: FieldName("platform"))
            try fields.encodeIfPresent(dockerfileVersion, forKey: FieldName("dockerfileVersion"))
        }
    }

    package struct Metadata: Sendable, Encodable {
        package var buildInvocationID: String
        package var buildStartedOn: String
        package var buildFinishedOn: String
        package var completeness: Completeness
        package var reproducible: Bool
        package var details: ProvenancePredicate.Details
        package var isHermetic: Bool?

        private enum CodingKeys: String, CodingKey {
            case buildInvocationID, buildStartedOn, buildFinishedOn, completeness, reproducible
            case details = "https://mobyproject.org/buildkit@v1#metadata"
            case isHermetic = "https://mobyproject.org/buildkit@v1#hermetic"
        }
    }

    package struct Completeness: Sendable, Hashable, Encodable {
        package var parameters: Bool
        package var environment = true
        package var materials: Bool
    }

    package var builder: ProvenancePredicate.Builder
    package var buildType = "https://mobyproject.org/buildkit@v1"
    package var invocation: Invocation
    package var buildConfig: BuildSteps?
    package var metadata: Metadata
    package var materials: [Material]?

    package init(_ predicate: ProvenancePredicate) {
        let definition = predicate.buildDefinition
        let source = definition.externalParameters.configSource
        let run = predicate.runDetails.metadata
        builder = predicate.runDetails.builder
        invocation = Invocation(
            configSource: ConfigSource(uri: source.uri, digest: source.digest, entryPoint: source.path),
            parameters: definition.externalParameters.request,
            environment: Environment(
                platform: definition.internalParameters.builderPlatform,
                dockerfileVersion: definition.internalParameters.dockerfileVersion,
                customFields: definition.internalParameters.customFields))
        buildConfig = definition.internalParameters.buildConfig
        metadata = Metadata(
            buildInvocationID: run.invocationId, buildStartedOn: run.startedOn, buildFinishedOn: run.finishedOn,
            completeness: Completeness(
                parameters: run.completeness.request, materials: run.completeness.resolvedDependencies),
            reproducible: run.isReproducible ?? false, details: run.details, isHermetic: run.isHermetic)
        materials = definition.resolvedDependencies
    }
}
