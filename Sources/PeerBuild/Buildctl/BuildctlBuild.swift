internal import ArgumentParser
internal import Client
internal import Foundation
internal import GoFormats
internal import LLB
internal import OCI
internal import SwiftProtobuf

/// `buildctl build`.
struct BuildctlBuild: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "build", abstract: "Build with a frontend, or from LLB on standard input", aliases: ["b"])

    @OptionGroup var global: BuildctlFlags
    @Option(help: "Frontend of the build, such as dockerfile.v0 or gateway.v0") var frontend = ""
    @Option(help: "Set an option of the frontend, such as target=app or build-arg:NAME=VALUE") var opt: [String] = []
    @Option(help: "Let the build read a directory (format: NAME=DIR)") var local: [String] = []
    @Option(help: "Let the build read an OCI layout (format: ID=DIR)") var ociLayout: [String] = []
    @Option(name: .shortAndLong, help: "Export the result (format: type=image|oci|docker|tar|local,...)")
    var output: [String] = []
    @Flag(help: "Do not use the cache") var noCache = false
    @Option(help: "Export the build cache (format: type=registry|local|inline|gha|s3,...)")
    var exportCache: [String] = []
    @Option(help: "Import a remote cache (format: type=registry|local|gha|s3,...)") var importCache: [String] = []
    @Option(help: "Secret to expose to the build (format: id=ID[,src=FILE|,env=NAME])") var secret: [String] = []
    @Option(help: "SSH agent, socket or keys to expose to the build (format: default|ID[=SOCKET|=KEY[,KEY]])")
    var ssh: [String] = []
    @Option(help: "Allow an entitlement: network.host, security.insecure or device") var allow: [String] = []
    @Option(help: "Apply the source policy in this JSON file") var sourcePolicyFile = ""
    @Flag(help: "Let RUN steps reach the network only through the recording proxy") var proxyNetwork = false
    @Option(
        help: "Set the type of progress output: auto, tty, plain, quiet or rawjson (default: auto)",
        transform: { try ProgressMode.parse($0) })
    var progress: ProgressMode?
    @Option(help: "Append the progress to this file, as with --progress rawjson") var trace = ""
    @Option(help: "Write the result's metadata to this file as JSON") var metadataFile = ""
    @Option(help: "Write the build's reference to this file") var refFile = ""
    @Option(help: "Ignored; the node authenticates with registries") var registryAuthTlscontext: [String] = []
    /// buildctl ignores these, such as an empty variable in quotes, or the dot of `docker build`.
    @Argument(help: .private) var ignored: [String] = []

    func run() async throws {
        let environment = ProcessInfo.processInfo.environment
        let scratch = ScratchDirectories()
        defer { scratch.remove() }
        let system = BuildPlan.ClientSystem(
            environment: environment,
            standardInput: { isatty(STDIN_FILENO) == 1 ? [] : try BuildPlan.ClientSystem.readStandardInput() },
            temporaryDirectory: scratch.make)
        let plan = try BuildPlan(self, system)
        try plan.rejectArchiveOnTerminal()
        for warning in plan.warnings { Terminal.printError("warning: \(warning)") }
        var request = plan.request
        request.credentials = try BuildRunner.credentials(environment)
        let reference = ClientBuild.randomID()
        request.reference = reference
        // As in buildctl, `auto` gives way to BUILDKIT_PROGRESS.
        var runner = BuildRunner(
            node: try await global.connection(), environment: environment, progress: progress == .auto ? nil : progress)
        if !trace.isEmpty { runner.observer = try Self.appender(to: trace) }
        // Written first, because a job needs it above all when the build fails.
        if !refFile.isEmpty { try OutputPath.write(reference.utf8, to: refFile, flag: "--ref-file") }
        try report(try await runner.run(request), isCall: request.attributes["requestid"] != nil)
    }

    private func report(_ outcome: ClientBuild.Outcome, isCall: Bool) throws {
        for (key, value) in outcome.exporterResponse.sorted(by: <) where global.debug {
            Terminal.printError("exporter response: \(key)=\(value)")
        }
        if !metadataFile.isEmpty {
            let json = BuildMetadata.json(of: outcome.exporterResponse)
            try OutputPath.write(json, to: metadataFile, flag: "--metadata-file")
        }
        guard isCall else { return }
        let results = outcome.metadata.mapValues { String(decoding: $0, as: UTF8.self) }
        if let text = results["result.txt"] { return Terminal.writeResult(text) }
        for (key, text) in results.sorted(by: <) where key.hasPrefix("result.") {
            Terminal.printResult(key + "\n" + text)
        }
    }

    private static func appender(to path: String) throws -> @Sendable (ProgressUpdate) -> Void {
        let descriptor = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0o600)
        guard descriptor >= 0 else {
            throw CommandError("--trace \(path): cannot be written: \(String(cString: strerror(errno)))")
        }
        let file = FileHandle(fileDescriptor: descriptor, closeOnDealloc: true)
        // A full disk must not fail the build for the sake of its trace.
        return { try? file.write(contentsOf: Data(JSONProgress().text(for: $0).utf8)) }
    }
}

extension BuildPlan {
    /// Translates the flags of `buildctl build`.
    init(_ options: BuildctlBuild, _ system: ClientSystem) throws {
        try addFrontend(options, system)
        for text in options.local {
            let (name, directory) = try Self.pair(text, flag: "--local")
            try Self.checkDirectory(directory, "--local \(name):", remedy: "use --local \(name)=DIR")
            request.directories[name] = directory
        }
        request.sharedKey = request.directories["context"].map(Self.sharedKey) ?? ""
        for text in options.ociLayout {
            let (id, directory) = try Self.pair(text, flag: "--oci-layout")
            try Self.checkDirectory(directory, "--oci-layout \(id):", remedy: "use --oci-layout \(id)=DIR")
            request.layouts[id] = directory
        }
        for text in options.secret { try addSecret(text, system) }
        for text in options.ssh {
            try addAgent(text.replacing(#/,raw=\w+/#, with: ""), system)
            guard let raw = text.firstMatch(of: #/,raw=(\w+)/#), BuildxSyntax.boolean(String(raw.1)) ?? false else {
                continue
            }
            request.rawSSHAgents.insert(String(text.prefix { $0 != "=" }))
        }
        // Unlike buildx, buildctl does not send the job's AWS credentials to the node.
        var withoutAWS = system
        withoutAWS.environment = system.environment.filter { !$0.key.hasPrefix("AWS_") }
        try addCacheImports(options.importCache, flag: "--import-cache", withoutAWS)
        try addCacheExports(options.exportCache, flag: "--export-cache", withoutAWS)
        request.exporters = try OutputFlags(buildctl: options.output).exporters
        try checkOutputs()
        if !options.metadataFile.isEmpty { try OutputPath.checkFile(options.metadataFile, flag: "--metadata-file") }
        request.entitlements = options.allow
        request.usesProxyNetwork = options.proxyNetwork
        try checkEntitlements()
        if !options.sourcePolicyFile.isEmpty {
            try addSourcePolicy(at: options.sourcePolicyFile, origin: "--source-policy-file")
        }
        if !options.registryAuthTlscontext.isEmpty {
            warnings.append(
                "--registry-auth-tlscontext has no effect, because the node requests the tokens; "
                    + "set ca, keypair or insecure in [registry.\"HOST\"] of its configuration file")
        }
    }

    private mutating func addFrontend(_ options: BuildctlBuild, _ system: ClientSystem) throws {
        let prefix = "build-arg:"
        request.frontend = options.frontend
        for text in options.opt where !text.hasPrefix(prefix) {
            let (name, value) = try Self.pair(text, flag: "--opt")
            request.attributes[name] = value
        }
        try addArguments(options.opt.filter { $0.hasPrefix(prefix) }.map { String($0.trimmingPrefix(prefix)) }, system)
        if request.attributes["requestid"] != nil, request.attributes["frontend.caps"] == nil {
            request.attributes["frontend.caps"] = "moby.buildkit.frontend.subrequests"
        }
        guard options.frontend.isEmpty else {
            if options.noCache { request.attributes["no-cache"] = "" }
            return
        }
        let input = try system.standardInput()
        guard var definition = try? Pb_Definition(serializedBytes: input), !definition.def.isEmpty
        else { throw CommandError(usage: "standard input has no LLB definition; add --frontend dockerfile.v0") }
        for op in definition.def where options.noCache {
            definition.metadata[Digest.of([UInt8](op)).description, default: .init()].ignoreCache = true
        }
        request.definition = definition
    }
}
