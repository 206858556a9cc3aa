internal import GoFormats
internal import LLB
internal import OCI

/// Loads the Dockerfile and its ignore file, and determines the kind of the build context.
struct ContextLoader {
    /// The loaded Dockerfile and context.
    struct Loaded: Sendable {
        var dockerfile: DockerfileSource
        /// The vertex that read the Dockerfile, to which warnings are attached.
        var vertex: Digest
        var context: ContextSource
        /// The patterns of the Dockerfile's own ignore file, if it has one.
        var ownExcludes: [String]?
    }

    /// The patterns that the main context omits.
    struct Excludes: Sendable {
        var patterns: [String] = []
        /// The error from reading the ignore file; reported only if the build uses the context.
        var error: DockerfileError?
    }

    var options: DockerfileOptions
    let environment: any FrontendEnvironment
    let inputs: [String: Pb_Definition]

    /// The ignore file that replaces `.dockerignore`; it keeps this name if `dockerfile` stands in for `Dockerfile`.
    private var ownIgnoreFilename: String { options.filename + ".dockerignore" }

    func load() async throws -> Loaded {
        let context = try await mainContext()
        let (dockerfile, vertex, ownIgnore) = try await readDockerfile(context)
        let ownExcludes: [String]? = try ownIgnore.map { try IgnoreFile.patterns($0, named: ownIgnoreFilename) }
        return Loaded(dockerfile: dockerfile, vertex: vertex, context: context, ownExcludes: ownExcludes)
    }

    /// Reads the `.dockerignore` of the main context, unless the Dockerfile has its own.
    func excludes(of loaded: Loaded) async throws -> Excludes {
        guard loaded.ownExcludes == nil, case .local(let name) = loaded.context else {
            return Excludes(patterns: loaded.ownExcludes ?? [])
        }
        do {
            return Excludes(
                patterns: try await readIgnoreFile(local: name, label: "[internal] load .dockerignore", hint: name))
        } catch let error where !(error is CancellationError) {
            // Defer the error, because many builds have no context.
            return Excludes(error: error as? DockerfileError ?? DockerfileError(.fileNotFound, "\(error)"))
        }
    }

    /// Returns the patterns of a local directory's `.dockerignore`; empty if it has none.
    func readIgnoreFile(local name: String, label: String, hint: String) async throws -> [String] {
        var builder = DefinitionBuilder()
        let edge = builder.addLocal(
            name, name: label, hint: hint + "-.dockerignore", sessionID: sessionID(for: name),
            attributes: ["local.followpaths": [".dockerignore"].json.text, "local.differ": "none"])
        guard let bytes = try await environment.readFile(".dockerignore", in: builder.definition(of: edge)) else {
            return []
        }
        return try IgnoreFile.patterns(bytes, named: name == "context" ? ".dockerignore" : name + "/.dockerignore")
    }

    func sessionID(for local: String) -> String {
        options.attributes["local-sessionid:" + local] ?? environment.sessionID
    }

    private func mainContext() async throws -> ContextSource {
        let text = options.contextAddress
        guard !text.isEmpty else {
            return try inputs["context"].map { .definition(try Self.checked($0)) } ?? .local("context")
        }
        let isGit = try GitReference(text) != nil
        if isGit || text.hasPrefix("input:") || Self.isURL(text) {
            return try await source(text, name: "context")
        }
        throw DockerfileError(
            .invalidAttribute,
            "unknown context \(GoText.quoted(text)): expected a git or http(s) URL or input:NAME")
    }

    /// Parses the value of a context attribute that is not an image.
    func source(_ text: String, name: String) async throws -> ContextSource {
        if text.hasPrefix("local:") { return .local(String(text.dropFirst("local:".count))) }
        if let key = text.cutPrefix("input:") {
            guard let definition = inputs[key] else {
                throw DockerfileError(.invalidAttribute, "invalid input \(key) for \(name)")
            }
            return .definition(try Self.checked(definition))
        }
        if var reference = try GitReference(text) {
            reference.logsCommands = options.logsGitCommands
            guard name == "context" else { return .git(reference) }
            let keeps = options.buildArguments["BUILDKIT_CONTEXT_KEEP_GIT_DIR"]
            if keeps.flatMap(GoBool.parse) == true { reference.keepsGitDirectory = true }
            // For a reproducible build, date all files to the commit.
            let hasEpoch = options.buildArguments[SourceDateEpoch.argument]?.isEmpty == false
            if hasEpoch, reference.fileTimes.isEmpty { reference.fileTimes = "commit" }
            return .git(reference)
        }
        guard Self.isURL(text) else {
            throw DockerfileError(.invalidAttribute, "unsupported context source \(text) for \(name)")
        }
        // Only the main context is unpacked; a named context is the file itself.
        guard name == "context" else { return .file(text) }
        var builder = DefinitionBuilder()
        let edge = ContextSource.addFile(text, to: &builder)
        guard let start = try await header(of: ContextSource.fileName, in: builder.definition(of: edge)) else {
            throw DockerfileError(.fileNotFound, "failed to read the downloaded context \(text)")
        }
        return Self.isArchive(start) ? .archive(text) : .file(text)
    }

    /// Throws for an input that the client declared but left empty.
    private static func checked(_ definition: Pb_Definition) throws(DockerfileError) -> Pb_Definition {
        guard !definition.metadata.isEmpty else {
            throw DockerfileError(.invalidAttribute, "invalid nil input definition to definition op")
        }
        return definition
    }

    static func isURL(_ text: String) -> Bool { text.hasPrefix("http://") || text.hasPrefix("https://") }

    /// The number of leading bytes needed to detect an archive.
    private static let archiveHeaderBytes = 1024

    /// Reads enough of a file to detect an archive; nil if it does not exist.
    func header(of path: String, in definition: Pb_Definition) async throws -> [UInt8]? {
        try await environment.readFile(path, bytesMax: Self.archiveHeaderBytes, in: definition)
    }

    /// Returns whether the bytes start a tar file, plain or compressed with gzip, bzip2, xz or zstd.
    static func isArchive(_ bytes: [UInt8]) -> Bool {
        if ArchiveCompression(startOf: bytes) != nil { return true }
        let ustar = 257
        return bytes.count > ustar + 5 && bytes[ustar...].starts(with: Array("ustar".utf8))
    }

    private func readDockerfile(
        _ context: ContextSource
    ) async throws -> (DockerfileSource, Digest, ignore: [UInt8]?) {
        var builder = DefinitionBuilder()
        var names = [options.filename]
        let label = "[internal] load build definition from \(GoPath.base(options.filename))"
        let isLocal = options.attributes["dockerfilekey"] != nil
        var origin: ContextSource?
        if let named = options.attributes["context:dockerfile"] {
            origin = try await source(named, name: "dockerfile")
        } else if !isLocal, let input = inputs["dockerfile"], options.contextAddress.isEmpty {
            origin = .definition(try Self.checked(input))
        } else if !isLocal, context.isRemote {
            origin = context
            if case .file = context { names = [ContextSource.fileName] }
        }
        let edge: DefinitionBuilder.Edge?
        if let origin {
            edge = try origin.add(
                to: &builder, name: label, hint: "dockerfile", excludes: [], sessionID: environment.sessionID)
        } else {
            var follow = [options.filename, ownIgnoreFilename]
            if options.filename == "Dockerfile" { follow.append("dockerfile") }
            edge = builder.addLocal(
                options.dockerfileName, name: label, hint: options.dockerfileName,
                sessionID: sessionID(for: options.dockerfileName),
                attributes: ["local.followpaths": follow.json.text, "local.differ": "none"])
        }
        if names == ["Dockerfile"] { names.append("dockerfile") }
        guard let edge else { throw missing() }
        let definition = try builder.definition(of: edge)
        let vertex = try builder.digest(of: edge)
        for name in names {
            guard let bytes = try await environment.readFile(name, in: definition) else { continue }
            let ignore = try await environment.readFile(ownIgnoreFilename, in: definition)
            let displayText = name == ContextSource.fileName ? "Dockerfile" : name
            return (DockerfileSource(filename: displayText, bytes: bytes, definition: definition), vertex, ignore)
        }
        throw missing()
    }

    private func missing() -> DockerfileError {
        DockerfileError(
            .fileNotFound, "failed to read dockerfile: open \(options.filename): no such file or directory")
    }
}

extension ContextSource {
    var isLocal: Bool { if case .local = self { true } else { false } }

    /// Whether the context is a URL, and so may contain its own Dockerfile.
    var isRemote: Bool {
        switch self {
        case .local, .definition: false
        case .git, .archive, .file: true
        }
    }
}
