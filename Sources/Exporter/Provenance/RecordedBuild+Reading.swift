internal import FoundationEssentials
internal import GoFormats

extension RecordedBuild {
    /// The fields of a statement that a replay needs, from either predicate version.
    private struct Parts: Decodable {
        var request = RequestDescription()
        var steps: [StepJSON]?
        var materials: [Material]?
        var details: Details?

        init(from decoder: any Decoder) throws {
            let statement = try decoder.container(keyedBy: FieldName.self)
            switch try statement.decode(String.self, forKey: FieldName("predicateType")) {
            case ProvenanceOptions.Version.v1.predicateType:
                let predicate = try statement.object("predicate")
                let definition = try predicate.object("buildDefinition")
                request = try definition.decode(RequestDescription.self, forKey: FieldName("externalParameters"))
                steps = try definition.value(at: "internalParameters", "buildConfig", "llbDefinition")
                materials = try definition.value(at: "resolvedDependencies")
                details = try predicate.value(at: "runDetails", "metadata", "buildkit_metadata")
            case ProvenanceOptions.Version.v02.predicateType:
                let predicate = try statement.object("predicate")
                let invocation = try predicate.object("invocation")
                request.request = try invocation.decode(
                    RequestDescription.Parameters.self, forKey: FieldName("parameters"))
                request.configSource.uri = try invocation.value(at: "configSource", "uri")
                request.configSource.path = try invocation.value(at: "configSource", "entryPoint")
                steps = try predicate.value(at: "buildConfig", "llbDefinition")
                materials = try predicate.value(at: "materials")
                details = try predicate.value(at: "metadata", "https://mobyproject.org/buildkit@v1#metadata")
            case let type: throw RecordedBuildError.unknownType(type)
            }
        }
    }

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

    /// Returns whether the user who replays chooses this option, such as whether to use caches and which ones.
    ///
    /// The provenance is untrusted. A remote cache that it names could poison the cluster's cache.
    private static func isChosenByCaller(_ option: String) -> Bool {
        ["no-cache", "cache-from"].contains(option) || RequestDescription.omits(option)
    }

    /// Parses an in-toto statement with a v1 or v0.2 predicate.
    ///
    /// - Throws: `RecordedBuildError` if the statement is not sufficient for a replay.
    package init(statement text: [UInt8]) throws(RecordedBuildError) {
        let parts: Parts
        do { parts = try JSONDecoder().decode(Parts.self, from: Data(text)) } catch {
            throw error as? RecordedBuildError ?? .malformed("\(error)")
        }
        guard let steps = parts.steps, !steps.isEmpty else { throw .minMode }
        var request = parts.request
        // If one frontend forwarded the request to another, use the client's original request.
        if case .request(let root)? = request.request.root, root.request.frontend != nil { request = root }
        if let inputs = request.request.inputs, !inputs.isEmpty { throw .hasFrontendInputs(inputs.keys.sorted()) }
        frontend = request.request.frontend ?? "dockerfile.v0"
        options = (request.request.args ?? [:]).filter { !Self.isChosenByCaller($0.key) }
        for (key, value) in options where key.hasPrefix("context:") { options[key] = SourcePin.withoutMask(value) }
        let address = request.configSource.uri ?? options["context"] ?? ""
        // Its password is masked.
        for (key, value) in options where RequestDescription.isProxy(key) && value.contains("@") { options[key] = nil }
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
