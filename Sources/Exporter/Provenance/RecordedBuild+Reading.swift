internal import FoundationEssentials
internal import GoFormats

extension RecordedBuild {
    /// The fields that a replay needs, from either predicate version.
    private struct Parts {
        var request: RequestDescription
        var steps: [StepJSON]?
        var materials: [Material]?
        var details: Details?
    }

    private struct Predicate: Decodable {
        struct Definition: Decodable {
            var externalParameters: RequestDescription
            var internalParameters: Parameters?
            var resolvedDependencies: [Material]?
        }
        struct Parameters: Decodable { var buildConfig: Steps? }
        struct Run: Decodable { var metadata: Metadata? }
        struct Metadata: Decodable {
            var details: Details?
            private enum CodingKeys: String, CodingKey { case details = "buildkit_metadata" }
        }
        var buildDefinition: Definition
        var runDetails: Run?

        var parts: Parts {
            Parts(
                request: buildDefinition.externalParameters,
                steps: buildDefinition.internalParameters?.buildConfig?.llbDefinition,
                materials: buildDefinition.resolvedDependencies, details: runDetails?.metadata?.details)
        }
    }

    private struct OldPredicate: Decodable {
        struct Invocation: Decodable {
            var configSource: Source?
            var parameters: RequestDescription.Parameters
        }
        struct Source: Decodable {
            var uri: String?
            var entryPoint: String?
        }
        struct Metadata: Decodable {
            var details: Details?
            private enum CodingKeys: String, CodingKey {
                case details = "https://mobyproject.org/buildkit@v1#metadata"
            }
        }
        var invocation: Invocation
        var buildConfig: Steps?
        var metadata: Metadata?
        var materials: [Material]?

        var parts: Parts {
            var request = RequestDescription()
            request.configSource.uri = invocation.configSource?.uri
            request.configSource.path = invocation.configSource?.entryPoint
            request.request = invocation.parameters
            return Parts(
                request: request, steps: buildConfig?.llbDefinition, materials: materials, details: metadata?.details)
        }
    }

    private struct Steps: Decodable { var llbDefinition: [StepJSON]? }

    private struct StepJSON: Decodable {
        var id: String
        var op: JSONValue?
        var inputs: [String]?
        var node: String?
    }

    private struct Details: Decodable {
        struct Source: Decodable { var infos: [File]? }
        struct File: Decodable { var data: Data? }
        var source: Source?
        var layerNames: [String: [String]]?

        private enum CodingKeys: String, CodingKey {
            case source
            case layerNames = "peerbuild_layers"
        }
    }

    private struct Head: Decodable { var predicateType: String }
    private struct Statement<Body: Decodable>: Decodable { var predicate: Body }

    /// Parses an in-toto statement with a v1 or v0.2 predicate.
    ///
    /// - Throws: `RecordedBuildError` if the statement is not sufficient for a replay.
    package init(statement text: [UInt8]) throws(RecordedBuildError) {
        let parts: Parts
        do {
            let (data, decoder) = (Data(text), JSONDecoder())
            switch try decoder.decode(Head.self, from: data).predicateType {
            case "https://slsa.dev/provenance/v1":
                parts = try decoder.decode(Statement<Predicate>.self, from: data).predicate.parts
            case "https://slsa.dev/provenance/v0.2":
                parts = try decoder.decode(Statement<OldPredicate>.self, from: data).predicate.parts
            case let type: throw RecordedBuildError.unknownType(type)
            }
        } catch let error as RecordedBuildError {
            throw error
        } catch {
            throw .malformed("\(error)")
        }
        try self.init(parts)
    }

    /// Returns whether the user who replays chooses this option, such as whether to use caches and which ones.
    ///
    /// The provenance is untrusted. A remote cache that it names could poison the cluster's cache.
    private static func isChosenByCaller(_ option: String) -> Bool {
        ["no-cache", "cache-from"].contains(option) || RequestDescription.omits(option)
    }

    private init(_ parts: Parts) throws(RecordedBuildError) {
        guard let steps = parts.steps, !steps.isEmpty else { throw .minMode }
        var request = parts.request
        // If one frontend forwarded the request to another, use the client's original request.
        if case .request(let root)? = request.request.root, root.request.frontend != nil { request = root }
        if let inputs = request.request.inputs, !inputs.isEmpty { throw .hasFrontendInputs(inputs.keys.sorted()) }
        frontend = request.request.frontend ?? "dockerfile.v0"
        options = (request.request.args ?? [:]).filter { !Self.isChosenByCaller($0.key) }
        for (key, value) in options where key.hasPrefix("context:") { options[key] = SourcePin.withoutMask(value) }
        let address = request.configSource.uri ?? options["context"] ?? ""
        options["context"] = nil
        context = address.isEmpty || address.hasPrefix(Self.upload) ? nil : SourcePin.withoutMask(address)
        filename = request.configSource.path ?? options["filename"] ?? "Dockerfile"
        options["filename"] = nil
        dockerfile = parts.details?.source?.infos?.first?.data.map { [UInt8]($0) }
        secrets = (parts.request.request.secrets ?? []).filter { $0.optional != true }.map(\.id)
        sshAgents = (parts.request.request.ssh ?? []).filter { $0.optional != true }.map(\.id)
        compatibilityVersion = parts.request.request.compatibilityVersion ?? 0
        materials = parts.materials ?? []
        self.steps = steps.map { step in
            let op = step.op?["Op"]
            let command = op?["exec"]?["meta"]?["args"]?.elements?.compactMap(\.string) ?? []
            return Step(id: step.id, command: command, source: op?["source"]?["identifier"]?.string, node: step.node)
        }
        result = steps.last?.inputs?.first
        layers = parts.details?.layerNames ?? [:]
    }
}
