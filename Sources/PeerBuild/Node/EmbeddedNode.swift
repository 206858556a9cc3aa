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
    /// The prefixes of the keys that would make it a member, let others reach it, or take the directory of a node.
    private static let ignoredKeys = ["cluster.", "grpc.", "http.", "login.", "roles.", "root"]
    /// The exceptions, which concern how a node runs its own steps.
    private static let keptKeys = [
        "cluster.spare-slots", "cluster.local-cache-mounts", "cluster.share-root-cache-mounts",
    ]
    /// The maximum wait for other commands that use the state directory.
    private static let lockTimeout = Duration.seconds(3_600)
    private static let lockPollInterval = Duration.milliseconds(200)
    /// A node writes its name into the directory shortly after it locks it.
    private static let nameFileTimeout = Duration.seconds(2)

    /// The address of its client API.
    let address: APIAddress
    private let running: RunningNode
    private let scratch: ScratchDirectories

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

    /// Reads the settings of `peerbuild node`, and warns about those that do not apply.
    static func configuration(environment: [String: String]) throws(ConfigurationError) -> NodeConfiguration {
        let files = ConfigurationFile.defaultPaths(environment: environment, asBuildkitd: false)
        var values = try SettingValues.read(environment: environment, defaultFiles: files).values
        var ignored: [String] = []
        for setting in NodeConfiguration.settings {
            guard let value = values[setting.property], !applies(value, key: setting.key) else { continue }
            ignored.append(value.isFromFile ? setting.key : setting.variable ?? setting.key)
            values[setting.property] = nil
        }
        if !ignored.isEmpty {
            values.warnings.append("a build in this process ignores " + ignored.joined(separator: ", "))
        }
        values.loginRules = nil
        // The log shares standard error with the progress of the build.
        if values[\.log.level] == nil { values.set(\.log.level, ["error"], origin: nil) }
        let loaded = try LoadedConfiguration(values)
        for warning in loaded.warnings { Terminal.printError("peerbuild: warning: \(warning)") }
        var configuration = loaded.configuration
        configuration.name = name
        configuration.root = root(environment)
        configuration.cluster.bind.port = 0
        return configuration
    }

    private static func applies(_ value: SettingValues.Value, key: String) -> Bool {
        // No other node could run its steps.
        if key == "cluster.slots" { return value.texts != ["0"] }
        // The file configures the log of a service.
        if key.hasPrefix("log.") { return !value.isFromFile }
        return keptKeys.contains(key) || !ignoredKeys.contains(where: key.hasPrefix)
    }

    private static func attempt(_ configuration: NodeConfiguration) async throws -> EmbeddedNode {
        // Not named after the process ID, which is the same in containers that share a temporary directory.
        let scratch = ScratchDirectories()
        do {
            let socket = try scratch.make() + "/peerbuild.sock"
            var configuration = configuration
            configuration.api.addresses = [.unix(path: socket)]
            let logger = LogSetup.logger(level: configuration.log.level, format: configuration.log.format)
            let running = try await RunningNode.start(configuration.prepared(), logger: logger)
            return EmbeddedNode(address: .unix(path: socket), running: running, scratch: scratch)
        } catch {
            scratch.remove()
            throw error
        }
    }

    /// Stops the node, after its last upload to the cache bucket.
    func stop() async {
        await running.stop(grace: Self.shutdownGracePeriod)
        scratch.remove()
    }

    private static func root(_ environment: [String: String]) -> String {
        let state =
            environment["XDG_STATE_HOME"].flatMap { $0.hasPrefix("/") ? $0 : nil }
            ?? (environment["HOME"] ?? "/root") + "/.local/state"
        return state + "/peerbuild"
    }
}
