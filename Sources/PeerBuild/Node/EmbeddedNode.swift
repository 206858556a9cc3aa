internal import Client
internal import ClusterModel
internal import Daemon
internal import Foundation
internal import Interfaces
internal import Logging

/// A node that runs inside a command's process, for builds without a daemon.
///
/// Its state persists in the user's state directory (XDG Base Directory Specification), so the next build has a warm
/// cache.
struct EmbeddedNode {
    private static let shutdownGracePeriod = Duration.milliseconds(200)
    private static let name = "embedded"
    private static let ignoredTables = ["cluster.", "grpc.", "http.", "login.", "roles."]
    /// The maximum wait for other commands that use the state directory.
    private static let lockTimeout = Duration.seconds(3_600)
    private static let lockPollInterval = Duration.milliseconds(200)
    /// A node writes its name into the directory shortly after it locks it.
    private static let nameFileTimeout = Duration.seconds(2)

    /// The address of its client API.
    let address: APIAddress
    private let running: RunningNode
    private let directory: String

    /// Whether an earlier command has left state.
    static var hasState: Bool { FileManager.default.fileExists(atPath: root(ProcessInfo.processInfo.environment)) }

    /// Starts the node.
    ///
    /// While another command uses the state directory, it prints a message and waits.
    static func start() async throws -> EmbeddedNode {
        let environment = ProcessInfo.processInfo.environment
        let configuration = try configuration(environment: environment)
        let start = ContinuousClock.now
        var hasWarned = false
        while true {
            do {
                return try await attempt(configuration)
            } catch NodeError.rootInUse(let root) {
                let last = (try? String(contentsOfFile: root + "/name", encoding: .utf8)) ?? ""
                let isCommand = [name, ""].contains(last.trimmingCharacters(in: .whitespacesAndNewlines))
                guard start.duration(to: .now) < (isCommand ? lockTimeout : nameFileTimeout) else {
                    throw CommandError(
                        "another \(isCommand ? "build still" : "node") uses \(root); stop it, "
                            + "select a node with --addr, or set XDG_STATE_HOME to another directory")
                }
                if isCommand, !hasWarned {
                    hasWarned = true
                    Terminal.printError(
                        "peerbuild: waiting for another build that uses \(root); with `peerbuild node` running, "
                            + "builds run concurrently")
                }
                try await Task.sleep(for: lockPollInterval)
            } catch {
                throw CommandError("\(error)")
            }
        }
    }

    /// Reads the settings of `peerbuild node`, without those that would make it a member or let others reach it.
    static func configuration(environment: [String: String]) throws(ConfigurationError) -> NodeConfiguration {
        let files = ConfigurationFile.defaultPaths(environment: environment, asBuildkitd: false)
        var values = try SettingValues.read(environment: environment, defaultFiles: files).values
        let slots = values[\.worker.slots]
        for setting in NodeConfiguration.settings where ignoredTables.contains(where: setting.key.hasPrefix) {
            values[setting.property] = nil
        }
        values.loginRules = nil
        // No other node could run its steps.
        if slots?.texts != ["0"] { values[\.worker.slots] = slots }
        let loaded = try LoadedConfiguration(values)
        for warning in loaded.warnings { Terminal.printError("peerbuild: warning: \(warning)") }
        var configuration = loaded.configuration
        (configuration.name, configuration.root) = (name, root(environment))
        configuration.cluster.bind.port = 0
        return configuration
    }

    private static func attempt(_ configuration: NodeConfiguration) async throws -> EmbeddedNode {
        let directory = FileManager.default.temporaryDirectory.appendingPathComponent("peerbuild-\(getpid())").path
        do {
            try FileManager.default.createDirectory(
                atPath: directory, withIntermediateDirectories: true, attributes: [.posixPermissions: 0o700])
            let socket = directory + "/peerbuild.sock"
            var configuration = configuration
            configuration.api.addresses = [.unix(path: socket)]
            let running = try await RunningNode.start(
                configuration.prepared(), logger: LogSetup.logger(level: .error, format: .text))
            return EmbeddedNode(address: .unix(path: socket), running: running, directory: directory)
        } catch {
            try? FileManager.default.removeItem(atPath: directory)
            throw error
        }
    }

    func stop() async {
        await running.stop(grace: Self.shutdownGracePeriod)
        try? FileManager.default.removeItem(atPath: directory)
    }

    private static func root(_ environment: [String: String]) -> String {
        let state =
            environment["XDG_STATE_HOME"].flatMap { $0.hasPrefix("/") ? $0 : nil }
            ?? (environment["HOME"] ?? "/root") + "/.local/state"
        return state + "/peerbuild"
    }
}
