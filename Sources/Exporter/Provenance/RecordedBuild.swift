/// A build as recorded by `mode=max` provenance: enough to replay it and to attribute layers to steps.
package struct RecordedBuild: Sendable {
    package struct Step: Sendable, Hashable {
        package var id: String
        /// The command of an exec op; otherwise empty.
        package var command: [String]
        /// The identifier of a source op; otherwise nil.
        package var source: String?
        /// The node that provided the result; only PeerBuild records this.
        package var node: String?
    }

    /// The frontend, such as `dockerfile.v0`.
    package var frontend: String
    /// The frontend's options, except for the context and the Dockerfile's name.
    package var options: [String: String]
    /// The URL of the context; nil if it came from the client.
    package var context: String?
    /// The path of the Dockerfile.
    package var filename: String
    /// The Dockerfile's content, if the provenance includes it.
    package var dockerfile: [UInt8]?
    /// The IDs of the required secrets and SSH agents.
    package var secrets: [String]
    package var sshAgents: [String]
    /// The BuildKit compatibility version; 0 if not recorded.
    package var compatibilityVersion: Int
    package var materials: [Material]
    /// The steps in topological order.
    ///
    /// The last one only points to the result.
    package var steps: [Step]
    /// The result as `STEP:OUTPUT`.
    var result: String?
    /// The layer IDs by `STEP:OUTPUT`, lowest first.
    var layers: [String: [String]]

    /// The names of contexts that only the client had: directories, OCI layouts and uploaded archives.
    package var clientContexts: [String] {
        var names: Set<String> = []
        for source in steps.compactMap(\.source) {
            if source.hasPrefix(Self.directory) { names.insert(String(source.dropFirst(Self.directory.count))) }
            if source.hasPrefix(Self.upload) { names.insert("context") }
        }
        // The provenance contains the Dockerfile itself.
        names.remove("dockerfile")
        let named = "context:"
        for (key, value) in options where key.hasPrefix(named) && value.hasPrefix("oci-layout://") {
            names.insert(String(key.dropFirst(named.count)))
        }
        return names.sorted()
    }

    static let directory = "local://"
    static let upload = "http://buildkit-session/"

    /// The nodes that ran each command, for a replay that avoids them.
    package var placements: StepAntiAffinity {
        var placements = StepAntiAffinity()
        for step in steps where !step.command.isEmpty {
            if let node = step.node, !node.isEmpty { placements.add(command: step.command, node: node) }
        }
        return placements
    }

    /// Returns the node that produced a layer of the result, or nil if that is not recorded.
    package func node(ofLayer index: Int, of count: Int) -> String? {
        guard let result, let chain = layers[result], chain.count == count, chain.indices.contains(index) else {
            return nil
        }
        let wanted = chain.prefix(index + 1)
        let makers = Set(layers.filter { $0.value.elementsEqual(wanted) }.keys.map { $0.prefix { $0 != ":" } })
        // Later steps that change no file have the same layers, so take the first.
        return steps.first { makers.contains($0.id[...]) }?.node
    }

    /// Describes the sources that differ from those of the `first` build.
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

/// The reason why a build cannot be replayed from its provenance.
package enum RecordedBuildError: Error, Hashable, CustomStringConvertible {
    case malformed(String)
    case unknownType(String)
    /// The provenance has neither build arguments nor steps.
    case minMode
    /// The frontend's inputs were the results of other builds.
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
