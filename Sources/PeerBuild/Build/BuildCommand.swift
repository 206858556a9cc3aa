internal import ArgumentParser
internal import Client
internal import Exporters
internal import Files
internal import Foundation
internal import GoFormats

/// `peerbuild build`.
struct BuildCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "build", abstract: "Build an image from a Dockerfile", aliases: ["b"])

    @OptionGroup var node: ConnectionFlags
    @OptionGroup var options: BuildFlags
    @Flag(
        name: [.customShort("d"), .long],
        help: "Run the client in the background once the context is uploaded, and print the build's reference")
    var detach = false

    func run() async throws {
        let environment = ProcessInfo.processInfo.environment
        try options.dryRun.check(isCall: try options.frontendCall != nil, detaches: detach)
        if detach, !BackgroundClient.isThisProcess { return try startInBackground() }
        if !detach { try await BuildRunner.enterUserNamespaceIfNeeded(node, environment) }
        let scratch = ScratchDirectories()
        defer { scratch.remove() }
        let system = BuildPlan.ClientSystem(
            environment: environment, standardInput: BuildPlan.ClientSystem.readStandardInput,
            temporaryDirectory: scratch.make,
            remoteDockerfile: try await RemoteDockerfile.download(options.file))
        var plan = try BuildPlan(options, system)
        plan.add(try BuildRunner.credentials(environment))
        try plan.addGit(context: options.context, environment)
        plan.warnings += UnknownVariables.checkClient(environment, attributes: plan.request.attributes)
        try plan.requireDockerfile()
        try plan.rejectArchiveOnTerminal()
        var request = plan.request
        for index in request.exporters.indices { request.exporters[index].adaptToDockerEngine() }
        for warning in plan.warnings where !options.quiet { Terminal.printError("peerbuild: \(warning)") }
        let isQuiet = options.quiet || request.isDryRun && options.progress == nil
        let runner = BuildRunner(
            node: node, environment: environment, progress: isQuiet ? .quiet : options.progress, detaches: detach,
            summarises: try !detach && options.frontendCall == nil && !request.isDryRun)
        // After a failure, a script must not find the ID of an earlier image.
        if let file = options.imageIDFile, !request.isInternal,
            stat.of(file, followingLinks: false)?.fileType == S_IFREG
        {
            unlink(file)
        }
        let outcome = try await runner.run(request)
        try report(outcome, of: request)
        reportSavedImages(outcome, of: request)
    }

    /// Prints the references to pull, unless standard output has another result.
    private func reportSavedImages(_ outcome: ClientBuild.Outcome, of request: SolveOptions) {
        guard let references = outcome.exporterResponse[ImageDestinations.responseKey] else { return }
        guard !options.quiet, !request.exporters.contains(where: { $0.target == .standardOutput }) else { return }
        for reference in references.split(separator: ",") { Terminal.printResult(String(reference)) }
    }

    private func startInBackground() throws {
        try BackgroundClient.check(options)
        let reference = try BackgroundClient.start()
        if !options.quiet {
            Terminal.printError(
                "peerbuild: the build continues while its client runs in the background on this machine; "
                    + "follow it with `peerbuild attach \(reference)`")
        }
        Terminal.printResult(reference)
    }

    private func report(_ outcome: ClientBuild.Outcome, of request: SolveOptions) throws {
        if options.dryRun.isOn { return try options.dryRun.report(outcome.exporterResponse) }
        if let call = try options.frontendCall { return try report(outcome, of: call) }
        var response = outcome.exporterResponse
        // The containerd image store knows an image only by its manifest's digest. buildx drops the other one too.
        if request.exporters.contains(where: { $0.target == .dockerEngine && $0.type == "oci" }) {
            response["containerimage.config.digest"] = nil
        }
        let imageID = response["containerimage.config.digest"] ?? response["containerimage.digest"]
        if let file = options.imageIDFile {
            try OutputPath.write((imageID ?? "").utf8, to: file, flag: "--iidfile")
        }
        if let file = options.metadataFile {
            try OutputPath.write(BuildMetadata.json(of: response), to: file, flag: "--metadata-file")
        }
        if options.quiet, let imageID { Terminal.printResult(imageID) }
    }

    private func report(_ outcome: ClientBuild.Outcome, of call: FrontendCall) throws {
        let (text, status) = call.answer(in: outcome.metadata)
        if let file = options.metadataFile {
            var values = outcome.metadata.mapValues { String(decoding: $0, as: UTF8.self) }
            values["result.json"] = outcome.metadata["result.json"].map { Data($0).base64EncodedString() }
            try OutputPath.write(BuildMetadata.json(of: values), to: file, flag: "--metadata-file")
        }
        Terminal.printResult(text)
        guard status == 0 else { throw ExitCode(status) }
    }
}

/// `--metadata-file`.
enum BuildMetadata {
    /// Formats the exporters' response with the white space of BuildKit's clients, because jobs search it with grep.
    ///
    /// Values that are base64-encoded JSON objects are decoded.
    static func json(of response: [String: String]) -> Data {
        let values = response.mapValues { text -> JSONValue in
            let value = Data(base64Encoded: text).flatMap { JSONValue(parsing: [UInt8]($0)) }
            guard let value, !value.members.isEmpty else { return .string(text) }
            return value
        }
        return Data(JSONValue(sorting: values).indented)
    }
}
