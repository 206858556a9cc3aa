internal import GoFormats
internal import OCI

/// A frontend request as recorded in a predicate: its config source and its options.
package struct RequestDescription: Sendable, Hashable, Codable {
    /// The context, and the path of the build definition in it.
    package struct ConfigSource: Sendable, Hashable, Codable {
        /// Nil for a directory on the client.
        package var uri: String?
        package var digest: [String: String]?
        package var path: String?
    }

    /// A secret or an SSH agent, by the ID that steps use.
    package struct Credential: Sendable, Hashable, Codable {
        package var id: String
        /// Omitted unless true.
        package var optional: Bool?

        package init(id: String, isOptional: Bool) {
            self.id = id
            optional = isOptional ? true : nil
        }
    }

    package struct Directory: Sendable, Hashable, Codable {
        package var name: String
    }

    /// The options, and the requests that produced the frontend's inputs.
    package struct Parameters: Sendable, Hashable, Codable {
        package var frontend: String?
        package var args: [String: String]?
        package var secrets: [Credential]?
        package var ssh: [Credential]?
        package var locals: [Directory]?
        package var inputs: [String: RequestDescription]?
        package var root: RootRequest?
        /// The BuildKit compatibility version; set only on the outermost request.
        package var compatibilityVersion: Int?
    }

    package var configSource = ConfigSource()
    package var request = Parameters()

    package init() {}

    /// Options that are specific to one machine or invocation.
    private static let omittedOptions: Set<String> = [
        "cgroup-parent", "image-resolve-mode", "platform", "cache-imports", "peerbuild.priority",
        "peerbuild.max-parallelism", "peerbuild.constraint", "peerbuild.timeout", "peerbuild.refuse-policy",
        "peerbuild.cache-ttl",
    ]

    /// Returns whether an option is omitted, because it concerns the machine or the invocation and not the result.
    static func omits(_ option: String) -> Bool {
        omittedOptions.contains(option) || option.hasPrefix("attest:")
            || option.hasPrefix(StepAntiAffinity.optionPrefix)
    }

    /// Describes a request; `sources` supplies the digest of the context.
    package init(frontend: String, attributes: [String: String], sources: ProvenanceSources) {
        let hasInput = attributes["input:context"]?.isEmpty == false
        let contextKey = attributes["contextkey"]?.nonEmpty ?? (hasInput ? "input:context" : "context")
        var options: [String: String] = [:]
        for (key, value) in attributes where !Self.omits(key) {
            let isAddress = key == contextKey || key.hasPrefix("context:") || key == "vcs:source"
            options[key] = isAddress ? URLCredentials.masked(url: value) : value
            if Self.isProxy(key) { options[key] = URLCredentials.masked(url: value, isProxy: true) }
        }
        if let context = options.removeValue(forKey: contextKey), !context.isEmpty {
            configSource = Self.source(context, in: sources)
        }
        // This source selects the built-in frontend, which the request already names.
        if options["source"] == frontend { options["source"] = nil }
        if let file = options.removeValue(forKey: "filename"), !file.isEmpty { configSource.path = file }
        request.frontend = frontend.nonEmpty
        request.args = options.nonEmpty
    }

    private static func source(_ context: String, in sources: ProvenanceSources) -> ConfigSource {
        // A Git URL may name a subdirectory, which `sources` does not record.
        let (address, fragment) = context.cut(at: "#")
        let revision = fragment?.cut(at: ":").before ?? ""
        if let commit = sources.repositories[revision.isEmpty ? address : address + "#" + revision] {
            return ConfigSource(uri: context, digest: Material(uri: context, commit: commit).digest)
        }
        return ConfigSource(uri: context, digest: sources.files[context].map { ["sha256": $0.hex] })
    }

    /// The maximum total size of the requests that produced a request's inputs.
    package static let bytesMax = 1_000_000
    /// The minimum size charged per request, which limits nesting to 100 levels.
    private static let bytesMin = 10_000

    /// Estimates the size including the requests of the inputs, and stops counting at `limit`.
    package func size(upTo limit: Int) -> Int {
        var size = (request.args ?? [:]).reduce(Self.bytesMin) { $0 + $1.key.utf8.count + $1.value.utf8.count }
        for input in (request.inputs ?? [:]).values where size < limit { size += input.size(upTo: limit - size) }
        return size
    }

    /// Whether the request has no frontend, option or input.
    package var isEmpty: Bool { request == Parameters() && configSource == ConfigSource() }

    /// Removes the data that only `mode=max` includes.
    ///
    /// Returns whether any options were removed.
    mutating func reduce() -> Bool {
        let all = request.args ?? [:]
        let kept = all.filter { !$0.key.hasPrefix("build-arg:") && !$0.key.hasPrefix("label:") }
        request.args = kept.nonEmpty
        request.secrets = nil
        request.ssh = nil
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

    /// Removes and returns the `vcs:` options.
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

    /// Whether an option of a frontend is the address of a proxy.
    static func isProxy(_ option: String) -> Bool {
        option.hasPrefix("build-arg:") && option.lowercased().hasSuffix("_proxy")
    }
}

/// The client's original request, if a frontend made the described one.
package indirect enum RootRequest: Sendable, Hashable, Codable {
    case request(RequestDescription)

    package init(from decoder: any Decoder) throws { self = .request(try RequestDescription(from: decoder)) }

    package func encode(to encoder: any Encoder) throws {
        switch self {
        case .request(let request): try request.encode(to: encoder)
        }
    }
}
