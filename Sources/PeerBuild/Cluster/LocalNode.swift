internal import ArgumentParser
internal import Client
internal import Daemon
internal import Foundation
internal import Interfaces
internal import Login
internal import Protos
internal import Rootless
internal import SwiftProtobuf
internal import Tasks

/// The flags that select the node of this machine, for `join` and `init --signer`.
struct MachineFlags: ParsableArguments {
    @Option(help: ArgumentHelp("Configuration file of the node, which you then start yourself", valueName: "path"))
    var config: String?
    @Option(help: ArgumentHelp("Root directory of the node, which you then start yourself", valueName: "path"))
    var root: String?
    @Flag(help: "Do not start the node") var noStart: Bool = false

    var isGiven: Bool { config != nil || root != nil || noStart }

    /// Reads the node's configuration, and refuses one that has keys or certificates of its own.
    func node() async throws -> LocalNode {
        let environment: [String: String] = ProcessInfo.processInfo.environment
        let arguments: [String] = [("--config", config), ("--root", root)].flatMap { flag, path in
            path.map { [flag, $0.isEmpty ? $0 : URL(filePath: $0).absoluteURL.path] } ?? []
        }
        let loaded: LoadedConfiguration = try NodeCommand.parse(arguments).load(
            environment: environment,
            defaultFiles: ConfigurationFile.defaultPaths(environment: environment, asBuildkitd: false),
            inherited: nil, assumesEnrollment: true)
        let own: [String] = [\NodeConfiguration.cluster.keyFile, \.api.tlsCA, \.api.tlsCertificate, \.api.tlsKey]
            .compactMap {
                loaded.values[$0]?.origin
            }.filter { $0 != Enrollment.origin }
        guard own.isEmpty else {
            throw CommandError(
                "the node gets its keys and certificates from the cluster, so remove these settings first: "
                    + own.joined(separator: ", "))
        }
        let hasUnit: Bool = try await arguments.isEmpty ? LocalNode.hasUnit : false
        return LocalNode(configuration: loaded.configuration, arguments: arguments, usesSystemd: hasUnit && !noStart)
    }
}

/// The node of this machine, while a command makes it a member of a cluster.
struct LocalNode {
    /// A stop includes a drain.
    private static let systemctlTimeout: Duration = .seconds(600)
    private static let memberTimeout: Duration = .seconds(60)

    let configuration: NodeConfiguration
    /// Those of `peerbuild node` that select it.
    fileprivate let arguments: [String]
    fileprivate let usesSystemd: Bool

    var enrollment: Enrollment { Enrollment(root: configuration.root) }

    /// Stores the keys and certificates, starts the node if systemd runs it, and waits until it sees its cluster.
    func enroll(_ response: JoinResponse, authority: String, key: String) async throws {
        // A client of the socket would start the node again.
        if usesSystemd {
            try await Self.systemctl(
                ["stop"] + (UserDirectories.apply ? [] : ["peerbuild.socket"]) + ["peerbuild.service"])
        }
        do {
            try enrollment.store(
                response, authority: authority, key: key, settings: Enrollment.text(of: response.cluster.settings))
        } catch NodeError.rootInUse {
            throw CommandError("a node is running on \(configuration.root); stop it, and repeat the command")
        } catch {
            throw CommandError("\(error)")
        }
        guard usesSystemd else {
            let command: String = (["peerbuild", "node"] + arguments.map(\.shellQuoted)).joined(separator: " ")
            return Terminal.printError(
                "Stored the cluster's keys in \(configuration.root). Start the node with `\(command)`.")
        }
        try await Self.systemctl(["enable", "--now", "peerbuild"])
        let count: Int = try await waitForMembers(atLeast: response.cluster.members.isEmpty ? 1 : 2)
        Terminal.printError(
            "Node \(configuration.name) is running in a cluster of \(count) node\(count == 1 ? "" : "s").")
    }

    private func waitForMembers(atLeast wanted: Int) async throws -> Int {
        let socket: APIAddress = try APIAddress(LoadedConfiguration.defaultSocket)
        let deadline: ContinuousClock.Instant = .now + Self.memberTimeout
        while .now < deadline {
            let count: Int? = try? await NodeConnection.with(
                anyOf: configuration.api.addresses.filter(\.isLocal) + [socket]
            ) { connection in
                try await connection.call("status", timeout: Self.memberTimeout) {
                    try await $0.cluster.status(.init(), options: $1).members.count { $0.state == "alive" }
                }
            }
            if let count, count >= wanted { return count }
            try await Task.sleep(for: .milliseconds(100))
        }
        throw CommandError(
            "the node has its keys, but reaches no other node; allow port 7946 between them for TCP and UDP, and run `peerbuild doctor`"
        )
    }

    fileprivate static var hasUnit: Bool {
        get async throws {
            guard FileManager.default.fileExists(atPath: "/run/systemd/system") else { return false }
            return (try? await systemctl(["cat", "peerbuild.service"])) != nil
        }
    }

    private static func systemctl(_ arguments: [String]) async throws {
        let command: [String] = ["systemctl"] + (UserDirectories.apply ? ["--user"] : []) + arguments
        let result: (status: Int32, output: String) = try await BlockingThread.run {
            try ClientProgram.run(command, timeout: systemctlTimeout)
        }
        guard result.status != 0 else { return }
        throw CommandError(
            "`\(command.joined(separator: " "))` failed: \(result.output); see `journalctl -u peerbuild`")
    }
}
