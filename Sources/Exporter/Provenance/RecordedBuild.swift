/// What a provenance with `mode=max` says of a build: enough to run it again, and to tell which step made which layer.
package struct RecordedBuild: Sendable {
    package struct Step: Sendable, Hashable {
        package var id: String
        /// What it runs; empty unless it is a container.
        package var command: [String]
        /// The identifier of a source; nil for steps of other kinds.
        package var source: String?
        /// The node that answered for it; only nodes of PeerBuild say so.
        package var node: String?
    }

    /// Such as `dockerfile.v0`.
    package var frontend: String
    /// The frontend's options, those of the context and the Dockerfile's name aside.
    package var options: [String: String]
    /// The address of the context; nil when it came from the client.
    package var context: String?
    /// The path of the Dockerfile.
    package var filename: String
    /// The Dockerfile's text; nil where the provenance has none.
    package var dockerfile: [UInt8]?
    /// Names of the secrets and agents that steps cannot do without.
    package var secrets: [String]
    package var sshAgents: [String]
    /// Whose defaults the build had, as BuildKit numbers them; 0 where that is not told.
    package var compatibilityVersion: Int
    package var materials: [Material]
    /// Inputs first; the last one only says what the result is.
    package var steps: [Step]
    /// The step and output that the result is.
    var result: String?
    /// The names of layers by `STEP:OUTPUT`, lowest first.
    var layers: [String: [String]]

    /// Names of contexts that only the client had: directories, layouts and uploaded archives.
    package var clientContexts: [String] {
        var names: Set<String> = []
        for source in steps.compactMap(\.source) {
            if source.hasPrefix(Self.directory) { names.insert(String(source.dropFirst(Self.directory.count))) }
            if source.hasPrefix(Self.upload) { names.insert("context") }
        }
        // The provenance has the Dockerfile itself.
        names.remove("dockerfile")
        let named = "context:"
        for (key, value) in options where key.hasPrefix(named) && value.hasPrefix("oci-layout://") {
            names.insert(String(key.dropFirst(named.count)))
        }
        return names.sorted()
    }

    static let directory = "local://"
    static let upload = "http://buildkit-session/"

    /// Where the commands ran, for a build that runs them elsewhere.
    package var placements: StepAntiAffinity {
        var placements = StepAntiAffinity()
        for step in steps where !step.command.isEmpty {
            if let node = step.node, !node.isEmpty { placements.add(command: step.command, node: node) }
        }
        return placements
    }

    /// The node that answered for the step which made a layer of the result; nil where that is not told.
    package func node(ofLayer index: Int, of count: Int) -> String? {
        guard let result, let chain = layers[result], chain.count == count, chain.indices.contains(index) else {
            return nil
        }
        let wanted = chain.prefix(index + 1)
        let makers = Set(layers.filter { $0.value.elementsEqual(wanted) }.keys.map { $0.prefix { $0 != ":" } })
        // Steps behind it that change no file have the same layers.
        return steps.first { makers.contains($0.id[...]) }?.node
    }

    /// Sources that were not the same in another build of the same thing, in words.
    package func changedSources(since first: RecordedBuild) -> [String] {
        let now = SourcePin.digests(of: materials, readBy: steps)
        let then = SourcePin.digests(of: first.materials, readBy: first.steps)
        return Set(now.keys).union(then.keys).sorted().compactMap { name in
            guard now[name] != then[name] else { return nil }
            func text(_ digests: Set<String>?) -> String {
                digests.map { $0.isEmpty ? "unknown" : $0.sorted().joined(separator: ", ") } ?? "not read"
            }
            return "\(name): \(text(then[name])) then, \(text(now[name])) now"
        }
    }
}

/// Why a provenance does not say how to build again.
package enum RecordedBuildError: Error, Hashable, CustomStringConvertible {
    case malformed(String)
    case unknownType(String)
    /// It has neither build arguments nor steps.
    case minMode
    /// Its frontend worked on results of other builds.
    case hasFrontendInputs([String])

    package var description: String {
        switch self {
        case .malformed(let reason): "its provenance cannot be read: \(reason); build the image again to replace it"
        case .unknownType(let type):
            "its provenance has the type \(type): only SLSA provenance v1 and v0.2 can be replayed"
        case .minMode:
            "its provenance records no steps or build arguments (mode=min): build the image with "
                + "--provenance=mode=max"
        case .hasFrontendInputs(let names):
            "it was built from the results of other builds (\(names.joined(separator: ", "))), such as linked bake "
                + "targets; only images that were built from sources can be replayed"
        }
    }
}
