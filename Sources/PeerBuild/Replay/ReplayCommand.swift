internal import ArgumentParser
internal import Client
internal import Foundation
internal import Glibc
internal import ImageDiff
internal import Interfaces
internal import OCI
internal import Provenance
internal import Registry

/// `peerbuild replay`.
struct ReplayCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "replay", abstract: "Rebuild an image from its provenance")

    // Not `ConnectionFlags`, because `--context` is the build context here.
    @Option(name: ConnectionFlags.addressNames, help: ConnectionFlags.addressHelp) var address: String?
    @OptionGroup var tls: TLSFlags
    @OptionGroup var options: ReplayFlags

    func run() async throws {
        do { try await replay() } catch {
            // These errors lack the image's name, and may contain untrusted text from the image.
            let text: String
            switch error {
            case is RecordedBuildError, is StoredImageError: text = "\(options.image): \(error)"
            case is RegistryError: text = "\(options.image) cannot be read: \(error)"
            default: throw error
            }
            throw CommandError(ReplayReport.line(text))
        }
    }

    private func replay() async throws {
        let environment = ProcessInfo.processInfo.environment
        var node = try ConnectionFlags.parse([])
        node.address = address
        node.tlsFlags = tls
        try await BuildRunner.enterUserNamespaceIfNeeded(node, environment)
        let scratch = ScratchDirectories()
        defer { scratch.remove() }
        let credentials = try BuildRunner.credentials(environment)
        let wanted = try options.platform.map { text in
            guard let platform = Platform(text) else {
                throw CommandError(usage: "--platform \(text): no such platform")
            }
            return platform
        }
        let image = try await StoredImage(
            in: ImageLocation.store(options.image, config: options.config, credentials, scratch), platform: wanted)
        let recorded = try Self.recorded(image)
        let archive = options.verify ? try scratch.make() + "/image.tar" : nil
        let system = BuildPlan.ClientSystem(
            environment: environment, standardInput: { [] }, temporaryDirectory: scratch.make)
        let plan: ReplayPlan
        do {
            plan = try ReplayPlan(
                recorded, options, platform: image.platform.description, archive: archive, system)
        } catch let error as CommandError {
            throw CommandError(ReplayReport.line("\(options.image): \(error)"))
        }
        for warning in plan.warnings { Terminal.printError("peerbuild: \(warning)") }
        var request = plan.request
        request.credentials = credentials
        let outcome = try await BuildRunner(node: node, environment: environment, progress: options.progress)
            .run(request)
        if let file = options.metadataFile {
            try OutputPath.write(
                BuildMetadata.json(of: outcome.exporterResponse), to: file, flag: "--metadata-file")
        }
        guard let archive else { return }
        // The build handled its own signals. From here on, a signal only has to remove the temporary files.
        let interrupts = Interrupts {
            scratch.remove()
            _exit(ExitStatus.cancelled)
        }
        defer { interrupts.stop() }
        let again = try await StoredImage(
            in: LayoutStore(archive: archive, into: try scratch.make()), platform: image.platform)
        let report = ReplayReport(
            image: options.image, first: recorded, now: try Self.recorded(again),
            difference: try await ImageDifference(of: image, and: again))
        Terminal.printResult(report.text)
        guard report.isReproduced else { throw ExitCode(ExitStatus.failed) }
    }

    private static func recorded(_ image: StoredImage) throws -> RecordedBuild {
        guard let statement = image.provenance else { throw StoredImageError.noProvenance }
        return try RecordedBuild(statement: statement)
    }
}
