internal import Client
internal import Files
internal import Foundation
internal import GoFormats
internal import Interfaces
internal import OCI

/// Translates the flags of a command line to solve options.
struct BuildPlan {
    /// The environment, standard input and temporary directories, injected so that tests can replace them.
    struct ClientSystem {
        var environment: [String: String]
        /// Reads all of standard input.
        var standardInput: () throws -> [UInt8]
        /// Creates an empty directory that exists until the build ends.
        var temporaryDirectory: () throws -> String
        /// The downloaded Dockerfile, if `-f` is an HTTP or HTTPS URL.
        var remoteDockerfile: [UInt8]?

        static func readStandardInput() throws -> [UInt8] {
            var data = Data()
            while let piece = try FileHandle.standardInput.read(upToCount: 1 << 20), !piece.isEmpty {
                data += piece
                guard data.count <= BuildPlan.standardInputBytesMax else {
                    throw CommandError("standard input has more than \(BuildPlan.standardInputBytesMax) bytes")
                }
            }
            return Array(data)
        }
    }

    static let defaultDockerfile = "Dockerfile"
    private static let sourcePolicyVariable: String = "EXPERIMENTAL_BUILDKIT_SOURCE_POLICY"
    /// The maximum size of a Dockerfile, an archive or LLB on standard input.
    static let standardInputBytesMax = 1 << 30

    var request = SolveOptions()
    /// Warnings to print before the build.
    var warnings: [String] = []

    init(_ options: BuildFlags, _ system: ClientSystem) throws {
        request.attributes["filename"] = Self.defaultDockerfile
        try addContext(options, system)
        addDockerfileOptions(options, system)
        request.attributes.merge(try options.resources.attributes()) { $1 }
        warnings += options.ignored.warnings
        try addArguments(options.buildArguments, system)
        if BuildxSyntax.boolean(request.attributes["build-arg:BUILDKIT_MULTI_PLATFORM"] ?? "") == true {
            request.attributes["multi-platform"] = "true"
        }
        for text in options.labels {
            let pair = text.contains("=") ? try Self.pair(text, flag: "--label") : (text, "")
            request.attributes["label:" + pair.0] = pair.1
        }
        try addNetwork(options)
        for text in options.buildContexts where !text.isEmpty { try addNamedContext(text) }
        for text in options.secrets where !text.isEmpty { try addSecret(text, system) }
        try addCache(options, system)
        if let file = options.imageIDFile { try OutputPath.checkFile(file, flag: "--iidfile") }
        if let file = options.metadataFile { try OutputPath.checkFile(file, flag: "--metadata-file") }
        for (type, value) in try options.attestations { request.attributes["attest:" + type] = value }
        // `buildx.local.delete` is checked by buildx itself. Here, `mode=delete` needs no entitlement.
        request.entitlements += options.allowed.filter { !$0.isEmpty && $0 != "buildx.local.delete" }
        try checkValues(options)
        try addPolicy(options, system)
        if let path = system.environment[Self.sourcePolicyVariable], !path.isEmpty {
            try addSourcePolicy(at: path, origin: Self.sourcePolicyVariable)
        }
        try addAgents(options, system)
        if let call = try options.frontendCall {
            request.attributes.merge(call.attributes) { $0 + "," + $1 }
            request.isInternal = true
        } else if options.dryRun.isOn {
            // Outputs are checked and then ignored, so that the command of the real build can be reused.
            _ = try OutputFlags(options)
            request.isDryRun = true
            request.isInternal = true
            request.cacheExports = []
        } else {
            request.exporters = try OutputFlags(options).exporters
            try checkOutputs()
            if BuildxSyntax.boolean(system.environment["BUILDX_NO_DEFAULT_OCI_ARTIFACT"] ?? "") ?? false {
                for index in request.exporters.indices where ["image", "oci"].contains(request.exporters[index].type) {
                    request.exporters[index].attributes.merge(["oci-artifact": "false"]) { given, _ in given }
                }
            }
            if request.exporters.isEmpty, options.outputs.isEmpty {
                warnings.append(
                    "no output is given, so the result stays only in the build cache; "
                        + "use --output, --push, --load or --save"
                )
            }
        }
    }

    private mutating func addPolicy(_ options: BuildFlags, _ system: ClientSystem) throws {
        guard try Self.usesDefaultPolicy(options) else { return }
        try rejectLocalPolicy()
        // Only the node sees the files of a repository or archive.
        if request.directories["dockerfile"] == nil { request.attributes["peerbuild.refuse-policy"] = "true" }
        if BuildxSyntax.boolean(system.environment["BUILDX_DEFAULT_POLICY"] ?? "") == true {
            warnings.append("BUILDX_DEFAULT_POLICY has no effect; policies need `docker buildx build`")
        }
    }

    // MARK: Contexts

    private mutating func addContext(_ options: BuildFlags, _ system: ClientSystem) throws {
        let isRemote = Self.isURL(options.context)
        if options.context == "-" {
            guard options.file != "-" else {
                throw CommandError(usage: "the context and the Dockerfile cannot both be read from standard input")
            }
            try addStandardInput(try system.standardInput(), options, system)
            return
        }
        if isRemote {
            request.attributes["context"] = options.context
        } else {
            try Self.checkDirectory(options.context, "context")
            request.directories["context"] = options.context
            request.sharedKey = Self.sharedKey(options.context)
        }
        defer {
            if isRemote, request.directories["dockerfile"] != nil { request.attributes["dockerfilekey"] = "dockerfile" }
        }
        switch options.file?.nonEmpty {
        case "-"?: try addDockerfile(try system.standardInput(), system)
        case let file? where Self.isURL(file):
            guard let bytes = system.remoteDockerfile else {
                throw CommandError(usage: "-f \(file): must be a path, -, or an HTTP or HTTPS URL")
            }
            try addDockerfile(bytes, system)
        case let file? where isRemote && !file.hasPrefix("/"): request.attributes["filename"] = file
        case let file?: try addDockerfile(at: file)
        case nil where !isRemote: request.directories["dockerfile"] = options.context
        case nil: break
        }
    }

    private mutating func addDockerfile(at file: String) throws {
        guard FileManager.default.fileExists(atPath: file) else {
            throw CommandError("Dockerfile \(file) does not exist (-f is relative to the current directory)")
        }
        let url = URL(fileURLWithPath: file)
        request.directories["dockerfile"] = url.deletingLastPathComponent().path
        request.attributes["filename"] = url.lastPathComponent
    }

    private mutating func addDockerfile(_ bytes: [UInt8], _ system: ClientSystem) throws {
        let directory = try system.temporaryDirectory()
        try Data(bytes).write(to: URL(fileURLWithPath: directory + "/" + Self.defaultDockerfile))
        request.directories["dockerfile"] = directory
    }

    /// Handles standard input, which is either an archive of the context or a Dockerfile without a context.
    private mutating func addStandardInput(_ bytes: [UInt8], _ options: BuildFlags, _ system: ClientSystem) throws {
        if Self.isArchive(bytes) {
            let id = ClientBuild.randomID()
            request.uploads["/" + id] = bytes
            request.attributes["context"] = "http://buildkit-session/" + id
            if let dockerfile = system.remoteDockerfile {
                try addDockerfile(dockerfile, system)
                request.attributes["dockerfilekey"] = "dockerfile"
            } else {
                request.attributes["filename"] = options.file ?? Self.defaultDockerfile
            }
            return
        }
        if let file = options.file, !file.isEmpty {
            throw CommandError(usage: "-f \(file): standard input has a Dockerfile too; remove -f, or name a context")
        }
        try addDockerfile(bytes, system)
        request.directories["context"] = try system.temporaryDirectory()
    }

    private mutating func addNamedContext(_ text: String) throws {
        let (given, value) = try Self.pair(text, flag: "--build-context")
        // A frontend that does not know named contexts would build on the registry's image.
        request.attributes["frontend.caps"] = "moby.buildkit.frontend.contexts+forward"
        // The frontend looks up the short form of an image's name.
        let short: String = (try? Reference(parsing: given))?.familiar ?? given
        let name: String = short.hasSuffix(":latest") ? String(short.dropLast(":latest".count)) : short
        if value.hasPrefix("docker-image://") || Self.isURL(value) {
            request.attributes["context:" + name] = value
        } else if value.hasPrefix("oci-layout://") {
            let layout = try ImageLayout(String(value.dropFirst("oci-layout://".count)))
            let store = ClientBuild.randomID()
            request.layouts[store] = layout.directory
            request.attributes["context:" + name] = "oci-layout://\(store):\(layout.tag)@\(layout.digest)"
        } else {
            try Self.checkDirectory(value, "--build-context \(name)")
            let local = ["context", "dockerfile"].contains(name) ? "_" + name : name
            request.attributes["context:" + name] = "local:" + local
            request.directories[local] = value
        }
    }

    // MARK: Frontend options

    private mutating func addDockerfileOptions(_ options: BuildFlags, _ system: ClientSystem) {
        if options.target != "" { request.attributes["target"] = options.target }
        if options.cgroupParent != "" { request.attributes["cgroup-parent"] = options.cgroupParent }
        var platforms = options.platforms.flatMap { $0.split(separator: ",") }
            .map { $0.lowercased() == "local" ? Platform.host.description : String($0) }
        if platforms.isEmpty, let standard = system.environment["DOCKER_DEFAULT_PLATFORM"], !standard.isEmpty {
            platforms = [standard]
        }
        platforms = platforms.map { Platform($0)?.description ?? $0 }
        if !platforms.isEmpty { request.attributes["platform"] = platforms.joined(separator: ",") }
        request.usesProxyNetwork = options.proxyNetwork
        if options.noCache { request.attributes["no-cache"] = "" }
        if !options.noCacheFilter.isEmpty {
            request.attributes["no-cache"] = options.noCacheFilter.joined(separator: ",")
        }
        if options.pull { request.attributes["image-resolve-mode"] = "pull" }
        if let size = options.sharedMemory, size > 0 { request.attributes["shm-size"] = String(size) }
        let limits: [String] = options.limits.map {
            $0.contains(":") ? $0 : $0 + ":" + $0.drop { $0 != "=" }.dropFirst()
        }
        if !limits.isEmpty { request.attributes["ulimit"] = limits.joined(separator: ",") }
        request.attributes["peerbuild.priority"] = options.priority
        request.attributes["peerbuild.scope"] = options.scope
        request.attributes["peerbuild.max-parallelism"] = options.maxParallelism
        if !options.constraints.isEmpty {
            request.attributes["peerbuild.constraint"] = options.constraints.joined(separator: ",")
        }
        request.attributes["peerbuild.timeout"] = options.timeout
        request.attributes["peerbuild.cache-ttl"] = options.cacheTTL
    }

    mutating func addArguments(_ arguments: [String], _ system: ClientSystem) throws {
        for text in arguments {
            if text.contains("=") {
                let (name, value) = try Self.pair(text, flag: "--build-arg")
                request.attributes["build-arg:" + name] = value
            } else if let value = system.environment[text] {
                // Without a value, use the environment variable. If that is unset, the Dockerfile's default applies.
                request.attributes["build-arg:" + text] = value
            }
        }
        let epoch = "SOURCE_DATE_EPOCH"
        if request.attributes["build-arg:" + epoch] == nil, let value = system.environment[epoch], !value.isEmpty {
            request.attributes["build-arg:" + epoch] = value
        }
    }

    /// Takes the logins of Docker's configuration, and its proxies unless a build argument overrides them.
    mutating func add(_ config: DockerConfig) {
        request.credentials = config
        let given: Set<String> = Set(request.attributes.keys.map { $0.uppercased() })
        for (name, value) in config.proxies where !given.contains("BUILD-ARG:" + name) {
            request.attributes["build-arg:" + name] = value
        }
    }

    private mutating func addNetwork(_ options: BuildFlags) throws {
        switch options.network {
        case nil, "default"?, ""?: break
        case "none"?: request.attributes["force-network-mode"] = "none"
        case "host"?:
            request.attributes["force-network-mode"] = "host"
            request.entitlements.append("network.host")
        case let other?: throw CommandError(usage: "--network \(other): must be default, none or host")
        }
        var hosts: [String] = []
        for text in options.addedHosts.flatMap({ $0.split(separator: ",") }) {
            guard let split = text.firstIndex(of: "=") ?? text.firstIndex(of: ":") else {
                throw CommandError(usage: "--add-host \(text): must be HOST:IP")
            }
            let address = String(text[text.index(after: split)...]).filter { $0 != "[" && $0 != "]" }
            hosts.append("\(text[..<split])=\(address)")
        }
        if !hosts.isEmpty { request.attributes["add-hosts"] = hosts.joined(separator: ",") }
    }

    // MARK: Secrets and agents

    mutating func addSecret(_ text: String, _ system: ClientSystem) throws {
        let fields = try CSVFields(text, flag: "--secret")
        guard let id = fields["id"], !id.isEmpty else { throw CommandError(usage: "--secret \(text): id is missing") }
        for field in fields.fields where !["id", "src", "source", "env", "type"].contains(field.key) {
            throw CommandError(usage: "--secret \(text): \(field.key) is not a field of a secret")
        }
        func value(_ key: String) -> String? { fields[key]?.nonEmpty }
        let file: String? = value("src") ?? value("source")
        if let name = value("env") ?? (fields["type"] == "env" ? file ?? id : nil) {
            request.secrets[id] = .environment(name)
        } else if file == nil, system.environment[id] != nil {
            request.secrets[id] = .environment(id)
        } else if let secret = try? Self.secret(in: file ?? id) {
            request.secrets[id] = secret
        } else {
            let cause: String =
                file.map { "\($0) cannot be read" } ?? "no variable or file has that name; add src=FILE or env=NAME"
            throw CommandError("--secret \(text): \(cause)")
        }
    }

    /// Defers reading a regular file until a step requests it.
    ///
    /// Anything else, such as the pipe of `<(command)`, is read now.
    private static func secret(in path: String) throws -> SolveOptions.SecretSource {
        let file = try FileHandle(forReadingFrom: URL(fileURLWithPath: path))
        defer { try? file.close() }
        var status = stat()
        if fstat(file.fileDescriptor, &status) == 0, status.st_mode & S_IFMT == S_IFREG { return .file(path) }
        return .content([UInt8](try file.read(upToCount: SolveOptions.SecretSource.bytesMax + 1) ?? Data()))
    }

    private mutating func addAgents(_ options: BuildFlags, _ system: ClientSystem) throws {
        var agents = options.ssh.filter { !$0.isEmpty }
        let isCloneBySSH = Self.isSCPAddress(options.context) || options.context.hasPrefix("ssh://")
        if agents.isEmpty, isCloneBySSH, system.environment["SSH_AUTH_SOCK"] != nil { agents = ["default"] }
        for text in agents { try addAgent(text, system) }
    }

    mutating func addAgent(_ text: String, _ system: ClientSystem) throws {
        let (name, value) = text.cut(at: "=")
        let id: String = name.nonEmpty ?? "default"
        let given: String? = value?.nonEmpty
        guard let socket = given ?? system.environment["SSH_AUTH_SOCK"] else {
            throw CommandError("--ssh \(text): no SSH agent; start one with ssh-agent or use ID=SOCKET")
        }
        let isSocket = stat.of(socket, followingLinks: true)?.fileType == S_IFSOCK
        guard isSocket || given != nil else {
            throw CommandError("--ssh \(text): SSH_AUTH_SOCK=\(socket) is not a socket; start ssh-agent")
        }
        let keys = socket.split(separator: ",").map(String.init)
        request.sshAgents[id] =
            isSocket ? socket : try SSHKeyAgent.start(keys: keys, in: try system.temporaryDirectory())
    }

    // MARK: Parsing

    static func pair(_ text: String, flag: String) throws(CommandError) -> (String, String) {
        guard case (let name, let value?) = text.cut(at: "="), !name.isEmpty else {
            throw CommandError(usage: "\(flag) \(text): must be NAME=VALUE")
        }
        return (name, value)
    }

    /// A path that exists is none, such as `github.com/org/app` below a `GOPATH`.
    static func isURL(_ text: String) -> Bool {
        let hasPrefix: Bool = ["http://", "https://", "git://", "ssh://", "github.com/"].contains(where: text.hasPrefix)
        return (hasPrefix || isSCPAddress(text)) && stat.of(text, followingLinks: true) == nil
    }

    private static func isSCPAddress(_ text: String) -> Bool {
        text.contains("@") && text.prefixMatch(of: /[\w-]+@[A-Za-z0-9.-]+:/) != nil
    }

    /// Whether the bytes start like gzip, bzip2, xz or zstd data, or like a tar archive.
    static func isArchive(_ bytes: [UInt8]) -> Bool {
        if ArchiveCompression(startOf: bytes) != nil { return true }
        return bytes.count >= 262 && bytes[257..<262].elementsEqual("ustar".utf8)
    }

    static func checkDirectory(_ path: String, _ what: String, remedy: String? = nil) throws(CommandError) {
        guard let status = stat.of(path, followingLinks: true) else {
            throw CommandError(
                "\(what) \(path) does not exist; " + (remedy ?? "specify a directory, such as . for the current one"))
        }
        guard status.isDirectory else {
            throw CommandError(
                "\(what) \(path) is not a directory; " + (remedy ?? "specify a directory, and the Dockerfile with -f"))
        }
    }

    /// Returns a key that is stable for a directory on one machine, so that the node reuses the previous build's
    /// context.
    static func sharedKey(_ directory: String) -> String {
        let path = URL(fileURLWithPath: directory).standardizedFileURL.path
        let place = Digest.of(Array((ProcessInfo.processInfo.hostName + ":" + path).utf8))
        return URL(fileURLWithPath: path).lastPathComponent + ":" + place.hex.prefix(16)
    }
}
