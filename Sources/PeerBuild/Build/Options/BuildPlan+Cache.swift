internal import Client
internal import GoFormats
internal import Interfaces

/// The flags for remote caches.
extension BuildPlan {
    mutating func addCache(_ options: BuildFlags, _ system: ClientSystem) throws {
        let imports: [String] = try activeCaches(options.cacheFrom, flag: "--cache-from", system)
        try addCacheImports(imports, flag: "--cache-from", system)
        let exports: [String] = try activeCaches(options.cacheTo, flag: "--cache-to", system)
        try addCacheExports(exports, flag: "--cache-to", system)
        if BuildxSyntax.boolean(request.attributes["build-arg:BUILDKIT_INLINE_CACHE"] ?? "") == true,
            !request.cacheExports.contains(where: { $0.type == "inline" })
        {
            request.cacheExports.append(.init(type: "inline", attributes: [:]))
        }
    }

    /// Splits lists of images, and leaves out GitHub's cache elsewhere, so that one command serves in and outside CI.
    private mutating func activeCaches(_ texts: [String], flag: String, _ system: ClientSystem) throws -> [String] {
        var active: [String] = []
        for text in texts.flatMap({ $0.contains("=") ? [$0] : $0.split(separator: ",").map(String.init) }) {
            let option: CacheOption = try Self.cacheOption(text, flag: flag, system)
            let given: Set<String> = Set(option.attributes.filter { !$0.value.isEmpty }.keys)
            if option.type != "gha" || given.contains("token") && !given.isDisjoint(with: ["url", "url_v2"]) {
                active.append(text)
            } else {
                warnings.append(
                    "\(flag) \(option.type) is skipped: the runtime variables of GitHub Actions are not set")
            }
        }
        return active
    }

    mutating func addCacheImports(_ texts: [String], flag: String, _ system: ClientSystem) throws {
        for text in texts where !text.isEmpty {
            var option = try Self.cacheOption(text, flag: flag, system)
            if option.type == "local", option.attributes["digest"] == nil {
                guard let cache = LocalCacheDirectory(option.attributes, key: "src") else {
                    throw CommandError(usage: "\(flag) \(text): src is missing; add src=DIRECTORY")
                }
                // The first run of a CI job has no cache yet.
                do { option.attributes["digest"] = try cache.manifestDigest() } catch {
                    warnings.append("\(flag) \(text) is skipped: \(error)")
                    continue
                }
            }
            request.cacheImports.append(option)
        }
        guard !request.cacheImports.isEmpty else { return }
        let imports = request.cacheImports.map {
            JSONValue(["Type": $0.type, "Attrs": JSONValue(sorting: $0.attributes)])
        }
        request.attributes["cache-imports"] = try imports.jsonLine()
    }

    mutating func addCacheExports(_ texts: [String], flag: String, _ system: ClientSystem) throws {
        request.cacheExports = try texts.filter { !$0.isEmpty }.map { try Self.cacheOption($0, flag: flag, system) }
        for option in request.cacheExports where option.type == "local" {
            if let path = option.attributes["dest"] { try OutputPath.checkDirectory(path, flag: flag) }
        }
    }

    private static func cacheOption(
        _ text: String, flag: String, _ system: ClientSystem
    ) throws -> CacheOption {
        guard text.contains("=") else { return .init(type: "registry", attributes: ["ref": text]) }
        let fields = try CSVFields(text, flag: flag)
        guard let type = fields["type"] else { throw CommandError(usage: "\(flag) \(text): type is missing") }
        var attributes = fields.attributes(without: ["type"])
        // Do not combine keys from the command line with a session token from the environment.
        if type != "s3" || attributes["access_key_id"] == nil {
            for (name, variable) in cacheVariables[type] ?? [:] where attributes[name] == nil {
                // The node prefers `url_v2`, and would send the token to another server than the one that was named.
                if name == "url_v2", fields["url"] != nil, fields["version"] == "2" { continue }
                attributes[name] = system.environment[variable]?.nonEmpty
            }
        }
        return .init(type: type, attributes: attributes)
    }

    /// The environment variables that provide defaults for a backend's attributes, as in buildx.
    private static let cacheVariables = [
        "gha": ["token": "ACTIONS_RUNTIME_TOKEN", "url": "ACTIONS_CACHE_URL", "url_v2": "ACTIONS_RESULTS_URL"],
        "s3": [
            "access_key_id": "AWS_ACCESS_KEY_ID", "secret_access_key": "AWS_SECRET_ACCESS_KEY",
            "session_token": "AWS_SESSION_TOKEN",
        ],
    ]
}
