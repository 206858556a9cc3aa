internal import ArgumentParser
internal import Client
internal import Foundation
internal import GRPCCore
internal import GoFormats
internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// The executable under the name `buildctl`, with the commands and flags of BuildKit's client.
struct BuildctlCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "buildctl", abstract: "Use a PeerBuild node with the commands of BuildKit's client",
        subcommands: [
            BuildctlBuild.self, BuildctlDiskUsage.self, BuildctlPrune.self, BuildctlPruneHistories.self,
            BuildctlDebug.self, Dial.self,
        ])
    static let syntax = BuildxSyntax.Flags(
        switches: ["debug", "wait", "no-cache", "proxy-network", "verbose", "all", "pin", "unpin", "delete", "help"],
        letters: ["o": "output", "f": "filter", "v": "verbose", "h": "help", "H": "addr"], allowsSingleDash: true)

    @OptionGroup var global: BuildctlFlags

    /// Runs a command line; like buildctl, it exits with 1 after any error.
    static func runOrExit(_ arguments: [String]) async {
        do {
            try await parseAndRun(BuildxSyntax.normalized(arguments, of: syntax))
        } catch {
            guard !exitCode(for: error).isSuccess else { exit(withError: error) }
            if let error = error as? SolveError {
                Terminal.printError(error.excerpts + "error: failed to solve: \(error.message)")
            } else if exitCode(for: error) == .validationFailure {
                Terminal.printError(
                    "error: \(message(for: error))\nThis is PeerBuild's buildctl; --help lists what it supports.")
            } else {
                Terminal.printError("error: " + (error is CancellationError ? "cancelled" : message(for: error)))
            }
            Foundation.exit(ExitStatus.failed)
        }
    }

    /// `buildctl dial-stdio`, which the drivers of buildx and `ssh://` addresses run beside the node.
    struct Dial: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "dial-stdio", abstract: "Proxy standard input and output to the node")
        /// buildx runs the command as soon as the container has started, and does not retry.
        private static let startTimeoutSeconds: UInt32 = 30

        @OptionGroup var global: BuildctlFlags

        func run() async throws {
            let addresses = try global.addresses()
            let address = try await BuildctlFlags.retry(seconds: global.timeout ?? Self.startTimeoutSeconds) {
                try await NodeConnection.firstListening(addresses)
            }
            guard case .unix(let path) = address else {
                throw CallError("dial-stdio needs the node's Unix socket; select it with --addr unix:///PATH")
            }
            try await StdioProxy.run(to: path)
        }
    }
}

/// The global flags of buildctl.
struct BuildctlFlags: ParsableArguments {
    /// As in buildctl.
    private static let waitTimeoutSeconds: UInt32 = 5
    /// The timeout of one attempt of `--wait`.
    private static let attemptTimeout = Duration.seconds(5)
    private static let retryDelay = Duration.milliseconds(100)

    @OptionGroup var node: ConnectionFlags
    @Option(
        name: .customLong("tlsdir"), help: "Directory with ca.pem, cert.pem and key.pem, or ca.crt, tls.crt and tls.key"
    )
    var tlsDirectory: String?
    @Flag(help: "Wait until the node answers") var wait = false
    @Option(help: "Seconds after which --wait fails, or 0 for no timeout (default: \(waitTimeoutSeconds))")
    var timeout: UInt32?
    @Flag(help: "Print the response of the exporters") var debug = false
    @Option(help: "Ignored; messages are always text") var logFormat: String?

    /// Returns the addresses from the flag or the environment, or else the sockets of `buildkitd` and `peerbuild node`.
    func addresses() throws -> [APIAddress] {
        let choice = try node.withoutCurrentContext.choice(environment: ProcessInfo.processInfo.environment)
        guard !choice.isExplicit else { return choice.addresses }
        let (own, system) = (BuildkitdArguments.socket, BuildkitdArguments.systemSocket)
        return try (own == system ? [own] : [own, system]).flatMap { try APIAddress.list($0) } + choice.addresses
    }

    /// Returns flags that name the node, so that no embedded node is started, and with `--wait` waits for it.
    func connection() async throws -> ConnectionFlags {
        if let logFormat, !["", "text"].contains(logFormat) {
            Terminal.printError("warning: --log-format \(logFormat) has no effect; use --progress rawjson")
        }
        var flags = try withTLSDirectory()
        var addresses = try addresses()
        if wait {
            let tls = try await flags.resolve().tls
            try await Self.retry(seconds: timeout ?? Self.waitTimeoutSeconds) { [addresses] in
                try await NodeConnection.with(anyOf: addresses, tls: tls, Self.requireAnswer)
            }
        }
        // The default sockets may belong to unrelated nodes, so a build must not fail over between them.
        if try !node.withoutCurrentContext.choice(environment: ProcessInfo.processInfo.environment).isExplicit {
            addresses = [try await NodeConnection.firstListening(addresses)]
        }
        flags.address = addresses.map(\.description).joined(separator: ",")
        return flags
    }

    /// Repeats `attempt` while no node is reachable; without a timeout if `seconds` is 0.
    static func retry<Result>(seconds: UInt32, _ attempt: () async throws -> Result) async throws -> Result {
        let deadline = ContinuousClock.now + .seconds(seconds)
        while true {
            do { return try await attempt() } catch let error as UnreachableError {
                guard seconds == 0 || .now < deadline, !error.isDenied else { throw error }
                try await Task.sleep(for: retryDelay)
            }
        }
    }

    /// Throws `UnreachableError` if the node does not serve yet; the command's own call reports other errors.
    @Sendable private static func requireAnswer(_ connection: NodeConnection) async throws {
        var options = NodeConnection.options
        options.timeout = attemptTimeout
        do { _ = try await connection.control.listWorkers(.init(), options: options) } catch let error as RPCError {
            guard [.unavailable, .deadlineExceeded].contains(error.code) else { return }
            throw UnreachableError(at: connection.address, reason: error.message)
        }
    }

    private func withTLSDirectory() throws -> ConnectionFlags {
        var flags = node.withoutCurrentContext
        // Scripts pass unset variables as empty values.
        for path in [\TLSFlags.authority, \.certificate, \.key, \.serverName] where flags.tlsFlags[keyPath: path] == ""
        {
            flags.tlsFlags[keyPath: path] = nil
        }
        guard let directory = tlsDirectory, !directory.isEmpty else { return flags }
        guard flags.tlsFlags.tls == nil else {
            throw CommandError(usage: "--tlsdir cannot be used with --tlscacert, --tlscert or --tlskey")
        }
        func file(_ names: String...) throws -> String {
            guard let path = names.map({ directory + "/" + $0 }).first(where: FileManager.default.fileExists(atPath:))
            else { throw CommandError("--tlsdir \(directory) has neither \(names.joined(separator: " nor "))") }
            return path
        }
        flags.tlsFlags.authority = try file("ca.pem", "ca.crt")
        flags.tlsFlags.certificate = try file("cert.pem", "tls.crt")
        flags.tlsFlags.key = try file("key.pem", "tls.key")
        return flags
    }
}

/// buildctl's `--format`.
struct BuildctlFormat: ParsableArguments {
    /// The fields that are missing from the JSON when they are empty.
    private static let omitted: [String: JSONValue] = [
        "variant": .string(""), "dockerfileversion": .string(""), "frontend": .string(""), "type": .integer(0),
        "pinned": .boolean(false), "error": .null, "completedat": .null, "generation": .integer(0),
        "nanos": .integer(0),
        "numcachedsteps": .integer(0), "numtotalsteps": .integer(0), "numcompletedsteps": .integer(0),
    ]

    @Option(help: "Format the output with a Go template, such as '{{json .}}', or as json") var format = ""

    var isSet: Bool { !format.isEmpty }

    private var template: GoTemplate {
        get throws { try GoTemplate(format == "json" ? "{{json .}}" : format) }
    }

    /// Rejects a template before `prune` has removed anything.
    func validate() throws { _ = try template }

    func print(_ value: JSONValue) throws { Terminal.printResult(try template.render(value, omitted: Self.omitted)) }

    /// Formats a time as Go's `encoding/json` does.
    static func text(_ time: Google_Protobuf_Timestamp) -> String {
        Timestamp(seconds: time.seconds, nanoseconds: UInt32(clamping: time.nanos)).rfc3339
    }

    /// Formats `NAME:<tab>VALUE` lines, without those whose value is empty.
    static func fields(_ fields: [(String, String)]) -> String {
        fields.filter { !$0.1.isEmpty }.map { "\($0):\t\($1)" }.joined(separator: "\n")
    }
}
