internal import ArgumentParser
internal import ControlAPI
internal import Daemon
internal import Foundation
internal import Interfaces
internal import Rootless
internal import Worker

/// `peerbuild node`.
struct NodeCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "node", abstract: "Run a node",
        discussion: """
            Every flag also has an environment variable (PEERBUILD_JOIN, PEERBUILD_SLOTS, ...; PEERBUILD_NODE_NAME for \
            --name) and a key in the configuration file. Flags override the environment, which overrides the file.

            On SIGTERM or SIGINT, the node drains and leaves the cluster. A second signal stops it at once.
            """)

    @Option(
        help: ArgumentHelp(
            "Read this configuration file, in the format of buildkitd.toml (default: \(ConfigurationFile.systemPath))",
            valueName: "path"))
    var config: String?
    @Flag(help: "Validate the configuration, print the effective settings and exit") var checkConfig = false
    @OptionGroup var flags: SettingFlags

    func run() async throws { try await run(as: nil) }

    /// Runs the node.
    ///
    /// Started as `buildkitd`, it also has that program's flags and default paths.
    func run(as buildkitd: BuildkitdArguments?) async throws {
        let environment = ProcessInfo.processInfo.environment
        let files = ConfigurationFile.defaultPaths(environment: environment, asBuildkitd: buildkitd != nil)
        if checkConfig {
            return try Self.check(load(environment: environment, defaultFiles: files, inherited: nil, as: buildkitd))
        }
        try RootlessNamespace.enter()
        let inherited: InheritedSockets
        do { inherited = try InheritedSockets(environment: environment) } catch { throw CommandError("\(error)") }
        let sources = ConfigurationSources { [config, asBuildkitd = buildkitd != nil] in
            SettingValues.files(config, environment: environment)
                ?? ConfigurationFile.defaultPaths(environment: environment, asBuildkitd: asBuildkitd)
        }
        var loaded: LoadedConfiguration = try load(
            environment: environment, defaultFiles: files, inherited: inherited.addresses.map(\.description),
            as: buildkitd)
        if buildkitd != nil {
            if let other = ContainerRoot.replacement(for: loaded.configuration.root) {
                loaded.replaceRoot(with: other.root, warning: other.warning)
            }
            BuildkitdArguments.createDirectories(for: loaded.configuration.api.addresses)
        }
        try await Self.serve(loaded, from: sources, inherited: inherited)
    }

    /// Merges the flags, the environment, the configuration files and the defaults, in this order of precedence.
    ///
    /// `defaultFiles` are read unless `--config` or `PEERBUILD_CONFIG` is set. `inherited` has the addresses of systemd's
    /// sockets, and is nil if this process will not serve clients. `assumesEnrollment` is for a node that is about to join.
    func load(
        environment: [String: String], defaultFiles: [String] = [], inherited: [String]? = [],
        as buildkitd: BuildkitdArguments? = nil, assumesEnrollment: Bool = false
    ) throws(ConfigurationError) -> LoadedConfiguration {
        var (values, files) = try SettingValues.read(config, environment: environment, defaultFiles: defaultFiles)
        let unknown: (warnings: [String], problems: [String]) = UnknownVariables.check(environment)
        guard unknown.problems.isEmpty else { throw ConfigurationError(problems: unknown.problems, isUsage: true) }
        values.warnings += unknown.warnings
        values = flags.values.overriding(buildkitd?.values ?? SettingValues()).overriding(values)
        let root: String? =
            (values[\.root] ?? buildkitd.flatMap { _ in BuildkitdArguments.defaults(for: values)[\.root] })?.texts.last
        values = values.overriding(
            try Enrollment(root: root ?? LoadedConfiguration.defaultRoot).settings(isAssumed: assumesEnrollment))
        if let inherited {
            try values.addInheritedSockets(inherited)
        } else {
            values[\.api.addresses]?.texts.removeAll { $0 == SettingValues.inheritedAddress }
        }
        if buildkitd != nil {
            values = values.overriding(BuildkitdArguments.defaults(for: values))
        }
        return try LoadedConfiguration(values, files: files)
    }

    /// Checks the files and programs that the configuration refers to, and prints the effective settings.
    private static func check(_ loaded: LoadedConfiguration) throws {
        for warning in loaded.warnings { Terminal.printError("peerbuild: warning: \(warning)") }
        let configuration = try loaded.configuration.prepared()
        for finding in configuration.warnings() {
            Terminal.printError("peerbuild: warning: \(finding.message); \(finding.remedy)")
        }
        let findings = configuration.process.checkCertificates()
        for finding in findings where finding.status == .warning {
            Terminal.printError("peerbuild: warning: \(finding.message)")
        }
        var problems = findings.filter { $0.status == .error }.map(\.message)
        if let runtime = loaded.configuration.worker.runtimePath {
            do { _ = try ContainerRuntime(configured: runtime) } catch {
                problems.append("\(loaded.values[\.worker.runtimePath]?.origin ?? "--runtime"): \(error)")
            }
        }
        guard problems.isEmpty else { throw ConfigurationError(problems: problems) }
        Terminal.printResult(EffectiveSettings.text(loaded))
        if Enrollment(root: configuration.root).storedSettings != nil {
            Terminal.printError("peerbuild: the cluster's settings replace some of these; see `peerbuild config show`")
        }
    }
}
