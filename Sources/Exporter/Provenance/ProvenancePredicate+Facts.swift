internal import FoundationEssentials
internal import GoFormats
package import LLB
internal import OCI

extension ProvenancePredicate {
    /// The name of the built-in frontend, whose version is told.
    private static let dockerfileFrontend = "dockerfile.v0"

    /// Makes the predicate of a result; `definition` is told only with `mode=max`.
    ///
    /// - Throws: `ProvenanceError.incomplete` when all sources have to be named and some cannot be.
    package init(
        _ facts: BuildFacts, of definition: Pb_Definition, in run: BuildRun, as options: ProvenanceOptions
    ) throws(ProvenanceError) {
        guard facts.namesAllSources || !options.needsAllSources else {
            throw .incomplete(facts.sources.directories.sorted() + (facts.hasUnknownSources ? ["others"] : []))
        }
        var request = facts.fullRequest
        let labels = request.takeLabels()
        var details = Details(vcs: labels.isEmpty ? nil : labels)
        var steps: BuildSteps?
        var isWhole = request.request.frontend != nil
        switch options.detail {
        case .min: if request.reduce() { isWhole = false }
        case .max:
            let all = try BuildSteps(definition, places: run.places)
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
                dockerfileVersion: isDockerfile ? run.dockerfileVersion : nil, added: run.added),
            resolvedDependencies: materials.isEmpty ? nil : materials)
        runDetails = RunDetails(
            builder: Builder(id: options.builderID),
            metadata: Metadata(
                invocationId: run.id, startedOn: Timestamp(unixNanoseconds: run.started).rfc3339FixedWidth, finishedOn: Timestamp(unixNanoseconds: run.finished).rfc3339FixedWidth,
                details: details, isHermetic: facts.namesAllSources && !facts.usesNetwork ? true : nil,
                completeness: Completeness(request: isWhole, resolvedDependencies: facts.namesAllSources),
                isReproducible: options.isReproducible ? true : nil))
        if let steps { addLayers(run, steps) }
    }

    private mutating func addLayers(_ run: BuildRun, _ steps: BuildSteps) {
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

    /// The predicate as JSON, in the form that the options ask for.
    package func json(_ version: ProvenanceOptions.Version) throws(ProvenanceError) -> [UInt8] {
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.prettyPrinted, .sortedKeys, .withoutEscapingSlashes]
        do {
            switch version {
            case .v1: return [UInt8](try encoder.encode(self))
            case .v02: return [UInt8](try encoder.encode(OldProvenancePredicate(self)))
            }
        } catch {
            throw .unreadable("\(error)")
        }
    }
}
