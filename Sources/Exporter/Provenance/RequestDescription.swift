internal import OCI

/// A request to a frontend as a predicate has it: what it read first, and its options.
package struct RequestDescription: Sendable, Hashable, Codable {
    /// The context and the file in it that the build began with.
    package struct ConfigSource: Sendable, Hashable, Codable {
        /// Empty for a client's directory.
        package var uri: String?
        package var digest: [String: String]?
        package var path: String?
    }

    /// A secret or an SSH agent, by the name that steps use.
    package struct Credential: Sendable, Hashable, Codable {
        package var id: String
        /// Left out unless true.
        package var optional: Bool?

        package init(id: String, isOptional: Bool) {
            self.id = id
            optional = isOptional ? true : nil
        }
    }

    package struct Directory: Sendable, Hashable, Codable {
        package var name: String
    }

    /// The options, and requests that inputs came from.
    package struct Parameters: Sendable, Hashable, Codable {
        package var frontend: String?
        package var args: [String: String]?
        package var secrets: [Credential]?
        package var ssh: [Credential]?
        package var locals: [Directory]?
        package var inputs: [String: RequestDescription]?
        package var root: RootRequest?
        /// Whose defaults the whole build used; only the outermost request has it.
        package var compatibilityVersion: Int?
    }

    package var configSource = ConfigSource()
    package var request = Parameters()

    package init() {}

    /// Options that belong to one machine, or say only how the result is to be described.
    private static let omittedOptions: Set<String> = [
        "cgroup-parent", "image-resolve-mode", "platform", "cache-imports", "peerbuild.priority",
        "peerbuild.max-parallelism", "peerbuild.constraint", "peerbuild.timeout", "peerbuild.refuse-policy",
    ]

    /// Whether an option is no part of a description: it belongs to one machine, or to the build and not to its result.
    static func omits(_ option: String) -> Bool {
        omittedOptions.contains(option) || option.hasPrefix("attest:") || option.hasPrefix(StepAntiAffinity.optionPrefix)
    }

    /// Describes a request; `sources` give the context its digest.
    package init(frontend: String, attributes: [String: String], sources: ProvenanceSources) {
        let named = attributes["contextkey"].flatMap { $0.isEmpty ? nil : $0 }
        let hasInput = attributes["input:context"]?.isEmpty == false
        let contextKey = named ?? (hasInput ? "input:context" : "context")
        var options: [String: String] = [:]
        for (key, value) in attributes where !Self.omits(key) {
            let isAddress = key == contextKey || key.hasPrefix("context:") || key == "vcs:source"
            options[key] = isAddress ? Redaction.address(value) : value
        }
        if let context = options.removeValue(forKey: contextKey), !context.isEmpty {
            configSource = Self.source(context, in: sources)
        }
        // As the name of an image it means the built-in frontend, which the request names already.
        if options["source"] == frontend { options["source"] = nil }
        if let file = options.removeValue(forKey: "filename"), !file.isEmpty { configSource.path = file }
        request.frontend = frontend.isEmpty ? nil : frontend
        request.args = options.isEmpty ? nil : options
    }

    private static func source(_ context: String, in sources: ProvenanceSources) -> ConfigSource {
        // The address of a repository may name a directory in it, which its record does not.
        let parts = context.split(separator: "#", maxSplits: 1, omittingEmptySubsequences: false)
        let revision = parts.count > 1 ? parts[1].prefix { $0 != ":" } : ""
        let repository = parts[0] + (revision.isEmpty ? "" : "#" + revision)
        if let commit = sources.repositories[String(repository)] {
            return ConfigSource(uri: context, digest: Material(uri: context, commit: commit).digest)
        }
        return ConfigSource(uri: context, digest: sources.files[context].map { ["sha256": $0.hex] })
    }

    /// What all requests that one's inputs came from may take together.
    package static let bytesMax = 1_000_000
    /// What a request counts at least, so that no more than 100 are in each other.
    private static let bytesMin = 10_000

    /// About what it takes with the requests of its inputs; counting ends at `limit`.
    package func size(upTo limit: Int) -> Int {
        var size = (request.args ?? [:]).reduce(Self.bytesMin) { $0 + $1.key.utf8.count + $1.value.utf8.count }
        for input in (request.inputs ?? [:]).values where size < limit { size += input.size(upTo: limit - size) }
        return size
    }

    /// Nothing that is worth telling: no frontend, option or input.
    package var isEmpty: Bool { request == Parameters() && configSource == ConfigSource() }

    /// Takes out what only `mode=max` tells; whether there was any.
    mutating func reduce() -> Bool {
        let all = request.args ?? [:]
        let kept = all.filter { !$0.key.hasPrefix("build-arg:") && !$0.key.hasPrefix("label:") }
        request.args = kept.isEmpty ? nil : kept
        (request.secrets, request.ssh) = (nil, nil)
        var isReduced = kept.count < all.count
        for (name, var input) in request.inputs ?? [:] {
            if input.reduce() { isReduced = true }
            request.inputs?[name] = input
        }
        if case .request(var root)? = request.root {
            if root.reduce() { isReduced = true }
            request.root = .request(root)
        }
        return isReduced
    }

    /// Takes the labels of the source's version out of the options.
    mutating func removeVCSLabels() -> [String: String] {
        let prefix = "vcs:"
        var labels: [String: String] = [:]
        for (key, value) in request.args ?? [:] where key.hasPrefix(prefix) {
            request.args?[key] = nil
            if !value.isEmpty { labels[String(key.dropFirst(prefix.count))] = value }
        }
        if request.args?.isEmpty == true { request.args = nil }
        return labels
    }
}

/// The request that the client itself made, where a frontend made the one that is described.
package indirect enum RootRequest: Sendable, Hashable, Codable {
    case request(RequestDescription)

    package init(from decoder: any Decoder) throws { self = .request(try RequestDescription(from: decoder)) }

    package func encode(to encoder: any Encoder) throws {
        switch self {
        case .request(let request): try request.encode(to: encoder)
        }
    }
}
