internal import FoundationEssentials
internal import GoFormats

extension RecordedBuild {
    /// The parts of both versions of a predicate that say how to build again.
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

    /// Reads an in-toto statement with a predicate of either version.
    ///
    /// - Throws: `RecordedBuildError` when it does not say enough to build again.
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

    /// Whether an option is up to the one who builds again: whether steps run, and whose caches are believed.
    ///
    /// Anybody can have written the provenance. A cache that it names could fill the cluster's with wrong results.
    private static func isChosenByCaller(_ option: String) -> Bool {
        ["no-cache", "cache-from"].contains(option) || RequestDescription.omits(option)
    }

    private init(_ parts: Parts) throws(RecordedBuildError) {
        guard let steps = parts.steps, !steps.isEmpty else { throw .minMode }
        var request = parts.request
        // What the client asked for, where a frontend has passed it on to another one.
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
