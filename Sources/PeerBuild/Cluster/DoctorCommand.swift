internal import ArgumentParser
internal import Client
internal import ControlAPI
internal import Daemon
internal import Foundation
internal import Interfaces
internal import Logging
internal import Protos
internal import Rootless

/// `peerbuild doctor`.
struct DoctorCommand: AsyncParsableCommand {
    /// The node checks 64 members at a time, each for at most a minute.
    private static let timeout = Duration.seconds(300)

    static let configuration = CommandConfiguration(
        commandName: "doctor", abstract: "Diagnose problems of this machine and its cluster",
        discussion: """
            If a node answers, every node of its cluster runs the checks. Otherwise this machine is checked with the \
            settings that `peerbuild node` would have. Exits with 1 if a check finds an error.
            """)

    @OptionGroup var node: ConnectionFlags
    @Option(help: "Configuration file of a node that is not running yet") var config: String?
    @Option(help: "Format the output") var format = OutputFormat.table

    func run() async throws {
        let environment = ProcessInfo.processInfo.environment
        let findings = try await diagnose(config == nil ? node : node.withoutCurrentContext, environment)
        let report = DoctorReport(findings: findings)
        Terminal.printResult(format == .json ? try report.jsonLine() : report.text())
        if findings.contains(where: { $0.status == .error }) { throw ExitCode(ExitStatus.failed) }
    }

    private func diagnose(_ flags: ConnectionFlags, _ environment: [String: String]) async throws -> [Finding] {
        let choice = try await flags.resolve(environment: environment)
        let findings = APITLS.diagnoseValidity(
            certificate: choice.tlsFlags.certificate, authority: choice.tlsFlags.authority)
        do {
            return try await findings + choice.explaining { try await diagnoseCluster(choice, environment) }
        } catch let error as UnreachableError {
            // The machine on which a cluster was set up often has a node of it, which may be what fails to start.
            if choice.context != nil, try !flags.withoutCurrentContext.choice(environment: environment).isExplicit {
                return try await [Finding(.error, .node, describing: error.description)]
                    + diagnose(flags.withoutCurrentContext, environment)
            }
            guard !choice.isExplicit, !error.isDenied else { throw error }
            return await findings + diagnoseMachine(environment)
        } catch let error as CallError {
            return findings + [Finding(.error, .node, describing: error.description)]
        }
    }

    /// Runs the checks through a node.
    ///
    /// Without an address, it tries the default and the configured sockets.
    private func diagnoseCluster(
        _ choice: ConnectionFlags.Choice, _ environment: [String: String]
    ) async throws -> [Finding] {
        var addresses = choice.addresses
        if !choice.isExplicit {
            let own = ((try? load(environment))?.configuration.api.addresses ?? []).map(\.description)
            let sockets = own.filter { $0.hasPrefix("unix:") }.compactMap { try? APIAddress($0) }
            addresses =
                config == nil ? addresses + sockets + (try APIAddress.list(BuildkitdArguments.socket)) : sockets
        }
        let messages = try await NodeConnection.with(anyOf: addresses, tls: choice.tls) { connection in
            try await connection.call("doctor", timeout: Self.timeout) {
                try await $0.cluster.diagnose(.init(), options: $1).findings
            }
        }
        return messages.map {
            Finding(
                Finding.Status(rawValue: $0.status) ?? .error, Finding.Check(rawValue: $0.check) ?? .node, $0.message,
                remedy: $0.remedy
            ).at($0.node)
        }
    }

    private func load(_ environment: [String: String]) throws -> LoadedConfiguration {
        try NodeCommand.parse(config.map { ["--config=" + $0] } ?? []).load(
            environment: environment,
            defaultFiles: ConfigurationFile.defaultPaths(environment: environment, asBuildkitd: false), inherited: nil)
    }

    private func diagnoseMachine(_ environment: [String: String]) async -> [Finding] {
        var check = Finding.Check.node
        do {
            try RootlessNamespace.enter()
            Terminal.printError("peerbuild: no node answers; checking this machine with a temporary one")
            check = .configuration
            let loaded = try load(environment)
            check = .key
            var configuration = try loaded.configuration.prepared()
            let source = loaded.files.isEmpty ? "no file" : loaded.files.joined(separator: ", ")
            let warnings = loaded.warnings.map {
                Finding(.warning, .configuration, $0, remedy: "see docs/how-to/deploy/migrate.md")
            }
            let silent = Logger(label: "doctor") { _ in SwiftLogNoOpLogHandler() }
            configuration.process.accountKey = try AccountKey.load(for: configuration, logger: silent)
            return ([Finding(.ok, .configuration, "valid (\(source))")] + warnings).map { $0.at(configuration.name) }
                + (await MachineDiagnosis.run(configuration, logger: silent))
        } catch {
            let texts = (error as? ConfigurationError)?.problems ?? ["\(error)"]
            return texts.map { text in
                var finding = Finding(.error, check, describing: text)
                if finding.remedy.isEmpty { finding.remedy = "correct it, and run `peerbuild node --check-config`" }
                return finding
            }
        }
    }
}

/// The output of `doctor`.
///
/// Scripts rely on the field names of its JSON form.
struct DoctorReport: Encodable {
    let findings: [Finding]

    /// Formats, for each node, the passed checks on one line and then each problem with its remedy.
    func text(columns: Int = Terminal.resultColumns) -> String {
        var lines: [String] = []
        func add(_ label: String, _ text: String) {
            for (index, line) in ScreenText.wrapped(text, to: columns - 11).enumerated() {
                lines.append("  " + (index == 0 ? label : "").padding(toLength: 9, withPad: " ", startingAt: 0) + line)
            }
        }
        for (node, own) in Dictionary(grouping: findings, by: \.node).sorted(by: { $0.key < $1.key }) {
            lines.append(node.isEmpty ? "this machine" : "node " + ScreenText.oneLine(node))
            let problems = own.filter { $0.status != .ok }
            let passed = Set(own.map(\.check)).subtracting(problems.map(\.check))
            if !passed.isEmpty {
                add("ok", Finding.Check.allCases.filter(passed.contains).map(\.rawValue).joined(separator: ", "))
            }
            for problem in problems {
                add(problem.status.rawValue, "\(problem.check.rawValue): \(problem.message)")
                if !problem.remedy.isEmpty { add("", "remedy: " + problem.remedy) }
            }
        }
        let counts = [Finding.Status.error, .warning].map { status in
            let count = findings.count { $0.status == status }
            return "\(count) \(status.rawValue)\(count == 1 ? "" : "s")"
        }
        return (lines + ["", counts.joined(separator: ", ")]).joined(separator: "\n")
    }
}
