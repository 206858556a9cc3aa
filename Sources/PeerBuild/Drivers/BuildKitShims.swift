internal import ArgumentParser
internal import Client
internal import ControlAPI
internal import Foundation
internal import Interfaces
internal import LLB
internal import Protos

/// The behaviour of the executable when it is started through a link named `buildkitd` or `buildctl`.
///
/// The docker-container and kubernetes drivers of buildx need these two programs in a builder's image.
enum BuildKitShims {
    /// Runs the program in the first argument.
    ///
    /// Returns false if it is neither of the two.
    static func run(_ arguments: [String]) async throws -> Bool {
        guard let name = arguments.first?.split(separator: "/").last, name == "buildkitd" || name == "buildctl"
        else { return false }
        let rest = Array(arguments.dropFirst())
        if rest == ["--version"] || rest == ["-v"] {
            // buildx expects four words, and reads the third.
            let version = PeerBuildCommand.version
            Terminal.printResult("\(name) peerbuild \(APIRelease.text(ofNode: version)) \(version)")
        } else if name == "buildkitd" {
            let flags = try BuildkitdArguments(rest)
            try await NodeCommand.parseOrExit(flags.passed).run(as: flags)
        } else {
            do {
                try await BuildctlCommand.parseAndRun(rest)
            } catch let error where !(error is any UserFacing || error is UnreachableError) {
                BuildctlCommand.exit(withError: error)
            }
        }
        return true
    }
}

/// The `buildctl` commands that the drivers run.
private struct BuildctlCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "buildctl", abstract: "Provide the buildctl commands that the drivers of buildx need",
        discussion: "To build, use `peerbuild build` or the real buildctl.",
        subcommands: [Dial.self, Debug.self])

    @OptionGroup var node: ConnectionFlags

    /// Returns the address from the flag or the environment, or else the sockets of `buildkitd` and `peerbuild node`.
    private static func addresses(_ node: ConnectionFlags) throws -> [APIAddress] {
        let choice = try node.choice(environment: ProcessInfo.processInfo.environment)
        return try (choice.isExplicit ? [] : APIAddress.list(BuildkitdArguments.socket)) + choice.addresses
    }

    struct Dial: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "dial-stdio", abstract: "Proxy standard input and output to the node")
        /// buildx runs the command as soon as the container has started, and does not retry.
        private static let startTimeout = Duration.seconds(30)

        @OptionGroup var node: ConnectionFlags

        func run() async throws {
            guard case .unix(let path) = try await listeningAddress() else {
                throw CallError("dial-stdio needs the node's Unix socket; select it with --addr unix:///PATH")
            }
            try await StdioProxy.run(to: path)
        }

        private func listeningAddress() async throws -> APIAddress {
            let (addresses, deadline) = (try BuildctlCommand.addresses(node), ContinuousClock.now + Self.startTimeout)
            while true {
                do { return try await NodeConnection.firstListening(addresses) } catch let error as UnreachableError {
                    guard .now < deadline, !error.isDenied else { throw error }
                    try await Task.sleep(for: .milliseconds(100))
                }
            }
        }
    }

    struct Debug: ParsableCommand {
        static let configuration = CommandConfiguration(abstract: "Inspect the node", subcommands: [Workers.self])
    }

    struct Workers: AsyncParsableCommand {
        static let configuration = CommandConfiguration(abstract: "List workers; fails unless the node accepts builds")

        @OptionGroup var node: ConnectionFlags

        func run() async throws {
            let addresses = try BuildctlCommand.addresses(node)
            let workers = try await NodeConnection.with(anyOf: addresses, tls: node.tls) { connection in
                try await connection.call("debug workers") { try await $0.control.listWorkers(.init(), options: $1) }
            }
            let rows = workers.record.map { worker in
                let platforms = worker.platforms.map { [$0.os, $0.architecture, $0.variant].filter { !$0.isEmpty } }
                return [worker.id, platforms.map { $0.joined(separator: "/") }.joined(separator: ",")]
            }
            Terminal.printResult(TextTable.format(["ID", "PLATFORMS"], rows))
        }
    }
}
