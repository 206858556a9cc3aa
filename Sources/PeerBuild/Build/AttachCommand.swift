internal import ArgumentParser
internal import Client
internal import Foundation

/// `peerbuild attach`.
struct AttachCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "attach", abstract: "Follow the progress of a build and wait for its result")

    @OptionGroup var node: ConnectionFlags
    @Option(help: "Set the type of progress output") var progress: ProgressMode?
    @Argument(help: "Reference of the build, or its start") var build: String

    func run() async throws {
        let environment = ProcessInfo.processInfo.environment
        let choice = try await node.resolve(environment: environment)
        let (addresses, tls) = (choice.addresses, choice.tls)
        // If no node answers, following the build says so.
        let build: String =
            (try? await node.withNode { try await HistoryCommand.randomReference(startingWith: self.build, at: $0) })
            ?? build
        let runner = BuildRunner(node: node, environment: environment, progress: progress)
        let result = await runner.withProgress(then: {}) { [build] display in
            do {
                return try await AttachedBuild(reference: build).follow(atAnyOf: addresses, tls: tls) {
                    Terminal.printError("peerbuild: \($0)")
                } report: {
                    await display.show($0)
                }
            } catch  where Task.isCancelled {
                throw CancellationError()
            }
        }
        do {
            for image in try await choice.explaining(result.get) { Terminal.printResult(image) }
        } catch is CancellationError {
            Terminal.printError(
                "peerbuild: detached; the build continues until it finishes or you run `peerbuild cancel \(build)`")
            throw ExitCode(ExitStatus.cancelled)
        }
    }
}
