internal import ArgumentParser
internal import CCompatibility
internal import COpenSSL
internal import Client
internal import Foundation
internal import Glibc
internal import GoFormats
internal import Interfaces
internal import Processes

/// The `peerbuild` executable.
@main
struct PeerBuildCommand: AsyncParsableCommand {
    /// The only place where the version is written; `scripts/lib/release.sh` reads this line.
    static let version = "0.4.0-dev"

    static let configuration = CommandConfiguration(
        commandName: "peerbuild",
        abstract: "Build container images on a masterless cluster of BuildKit-compatible nodes",
        discussion: """
            Get started:
              peerbuild build -o out .   Build ./Dockerfile, even without a running node
              peerbuild node             Run a node for peerbuild, buildx and buildctl
              peerbuild login ADDRESS    Use your team's cluster
            """,
        version: version,
        groupedSubcommands: [
            CommandGroup(
                name: "Build",
                subcommands: [
                    ConnectCommand.self, BuildCommand.self, AttachCommand.self, CancelCommand.self, ReplayCommand.self,
                    WhyCommand.self,
                    ExplainCommand.self, DiffCommand.self, WasteCommand.self, HistoryCommand.self, ImageCommand.self,
                ]),
            CommandGroup(
                name: "Cluster",
                subcommands: [
                    InitCommand.self, TokenCommand.self, JoinCommand.self, ConfigCommand.self, NodeCommand.self,
                    StatusCommand.self, TopCommand.self, DashboardCommand.self,
                    DrainCommand.self, CordonCommand.self, UncordonCommand.self, LeaveCommand.self, RemoveCommand.self,
                    ResumeCommand.self,
                    KeygenCommand.self,
                    KeysCommand.self, CertCommand.self, LoginCommand.self, ContextCommand.self, WhoAmICommand.self,
                ]),
            CommandGroup(
                name: "Cache",
                subcommands: [DiskUsageCommand.self, PruneCommand.self, CacheCommand.self, StoreCommand.self]),
            CommandGroup(name: "Other", subcommands: [DoctorCommand.self, VersionCommand.self]),
        ])

    static func main() async {
        // A closed pipe should fail the write, not kill the process.
        signal(SIGPIPE, SIG_IGN)
        skipLibraryCleanupAtExit()
        Heap.configure()
        do {
            if try await BuildKitShims.run(CommandLine.arguments) { return }
            // The parser would show the general help for `help biuld`.
            if CommandLine.arguments.dropFirst().first == "help", let text = hint.unknownCommand {
                throw ValidationError(text)
            }
            if let text = ShortHelp.text(for: Array(CommandLine.arguments.dropFirst())) {
                return Terminal.printResult(text)
            }
            try await parseAndRun(arguments.map { $0 == ShortHelp.fullFlag ? "--help" : $0 })
        } catch {
            terminate(with: error)
        }
    }

    /// Keeps libraries from freeing their state at exit, when libcurl's thread may still be closing a connection.
    private static func skipLibraryCleanupAtExit() {
        OPENSSL_init_crypto(UInt64(OPENSSL_INIT_NO_ATEXIT), nil)
        // Exit handlers run in reverse order, so this one precedes the destructors of all shared libraries.
        on_exit(
            { status, _ in
                fflush(nil)
                _exit(status)
            }, nil)
    }

    /// The arguments without the program name.
    ///
    /// Those of `build` may use buildx's syntax.
    private static var arguments: [String] {
        let all = CommandLine.arguments.dropFirst()
        guard let command = all.first, command == "build" || command == "b" else { return Array(all) }
        return [command] + BuildxSyntax.normalized(Array(all.dropFirst()))
    }

    private static var hint: UsageHint { UsageHint(Array(CommandLine.arguments.dropFirst()), of: Self.self) }

    /// Prints the error and exits with the matching `ExitStatus`.
    private static func terminate(with error: any Error) -> Never {
        switch error {
        case let error as SolveError:
            Terminal.printError(error.description)
            Foundation.exit(error.isCancelled ? ExitStatus.cancelled : ExitStatus.failed)
        case let error as UnreachableError:
            Terminal.printError("peerbuild: \(error)")
            Foundation.exit(ExitStatus.unreachable)
        case is CancellationError:
            Terminal.printError("peerbuild: cancelled")
            Foundation.exit(ExitStatus.cancelled)
        case is ExitCode, is CleanExit: exit(withError: error)
        case let error as any CustomStringConvertible & UserFacing:
            Terminal.printError("peerbuild: \(error.description)")
            Foundation.exit(error.isUsage ? ExitStatus.usage : ExitStatus.failed)
        default:
            let (code, text) = (exitCode(for: error), message(for: error))
            guard !code.isSuccess, !text.isEmpty else { exit(withError: error) }
            Terminal.printError("peerbuild: " + (code == .validationFailure ? hint.text(for: text) : text))
            Foundation.exit(code.rawValue)
        }
    }
}

extension ParsableCommand {
    /// Runs the subcommand that the arguments select.
    static func parseAndRun(_ arguments: [String]) async throws {
        var command = try parseAsRoot(arguments)
        guard var asynchronous = command as? any AsyncParsableCommand else { return try command.run() }
        try await asynchronous.run()
    }
}

/// The exit codes, which scripts rely on.
enum ExitStatus {
    static let failed: Int32 = 1
    /// `build --dry-run --exit-code`: a step would or may run.
    static let wouldRun: Int32 = 2
    /// EX_USAGE of sysexits.h: an unknown flag or a bad value.
    static let usage: Int32 = 64
    /// EX_TEMPFAIL of sysexits.h: no node is reachable.
    static let unreachable: Int32 = 75
    /// 128 + SIGINT.
    static let cancelled: Int32 = 130
}

/// An error whose description is the complete message for the user.
protocol UserFacing: Error {
    /// Whether it is a usage error: a value that is invalid regardless of files and nodes.
    var isUsage: Bool { get }
}

extension UserFacing {
    var isUsage: Bool { false }
}

/// The failure of a command, with the complete message.
struct CommandError: Error, Hashable, CustomStringConvertible, UserFacing {
    let description: String
    let isUsage: Bool

    /// A failure that depends on files or on the environment.
    init(_ description: String) {
        self.description = description
        isUsage = false
    }

    /// A usage error: an invalid flag value.
    init(usage description: String) {
        self.description = description
        isUsage = true
    }
}

extension CallError: UserFacing {}
extension APIAddressError: UserFacing {
    var isUsage: Bool { true }
}
extension DockerConfigError: UserFacing {}
extension TextFileError: UserFacing {}
