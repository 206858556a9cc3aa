internal import ArgumentParser
internal import Client
internal import Daemon
internal import Foundation
internal import GoFormats
internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// `peerbuild config`.
struct ConfigCommand: AsyncParsableCommand {
    private typealias Version = Peerbuild_V1_SettingsVersion

    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "config", abstract: "Show and change the settings of the whole cluster",
        discussion: """
            The settings are one document in the syntax of a node's file: registries, scopes, roles, login rules and quotas. \
            Each of its sections replaces that of the nodes, without a restart.
            """,
        subcommands: [Apply.self, Show.self, History.self, Restore.self])

    /// Each of two rounds may wait until gossip has declared a node dead.
    private static let timeout: Duration = .seconds(180)

    struct Apply: AsyncParsableCommand {
        static let configuration: CommandConfiguration = CommandConfiguration(
            commandName: "apply", abstract: "Replace the cluster's settings with a file",
            discussion: "Prints the differences, has every live node check the file, and returns when they use it.")

        @Argument(help: "TOML file, or - for standard input") var file: String
        @OptionGroup var node: ConnectionFlags
        @Flag(help: "Only print the differences, and have the nodes check the file") var dryRun: Bool = false
        @Flag(help: "Accept a file without settings, so that each node uses its own") var allowEmpty: Bool = false

        func run() async throws {
            let input: InputFile = try InputFile(file)
            guard try allowEmpty || !SettingsDocument(parsing: input.text, name: input.name).sections.isEmpty else {
                throw CommandError(
                    usage: "\(input.name) has no settings; to remove all of the cluster's, add --allow-empty")
            }
            try await node.withNode { [dryRun] connection in
                let current: Version? = try await ConfigCommand.versions(at: connection).first
                try await ConfigCommand.apply(
                    input.text, named: input.name, after: current, dryRun: dryRun, at: connection)
            }
        }
    }

    struct Show: AsyncParsableCommand {
        static let configuration: CommandConfiguration = CommandConfiguration(
            commandName: "show", abstract: "Print the cluster's settings")

        @Argument(help: "Number or ID of a version (default: the current one)") var version: String?
        @OptionGroup var node: ConnectionFlags

        func run() async throws {
            let versions: [Version] = try await node.withNode { try await ConfigCommand.versions(at: $0) }
            guard let shown = try version.map({ try ConfigCommand.find($0, in: versions) }) ?? versions.first else {
                return Terminal.printError(
                    "The cluster has no settings; each node uses its own. `peerbuild config apply FILE` sets some.")
            }
            // The text is unchanged for a file, and must not steer a terminal.
            let lines: [Substring] = shown.text.split(omittingEmptySubsequences: false, whereSeparator: \.isNewline)
            let isTerminal: Bool = isatty(STDOUT_FILENO) == 1
            Terminal.writeResult(
                isTerminal
                    ? lines.map { Terminal.escaped(String($0).replacing("\t", with: "    ")) }.joined(separator: "\n")
                    : shown.text)
        }
    }

    struct History: AsyncParsableCommand {
        static let configuration: CommandConfiguration = CommandConfiguration(
            commandName: "history", abstract: "List the last versions of the cluster's settings")

        @OptionGroup var node: ConnectionFlags
        @Option(help: "Format the output") var format: OutputFormat = .table

        func run() async throws {
            let versions: [Version] = try await node.withNode { try await ConfigCommand.versions(at: $0) }
            func time(_ version: Version) -> String { Timestamp(seconds: version.time).rfc3339 }
            switch format {
            case .json:
                let objects: [JSONValue] = versions.map {
                    JSONValue([
                        "number": $0.number, "id": $0.id, "parent": $0.parent, "state": $0.state, "author": $0.author,
                        "time": time($0),
                    ])
                }
                Terminal.printResult(try objects.jsonLine())
            case .table:
                let rows: [[String]] = versions.map {
                    ["\($0.number)", String($0.id.prefix(12)), $0.state, time($0), $0.author]
                }
                Terminal.printResult(TextTable.format(["VERSION", "ID", "STATE", "APPLIED", "AUTHOR"], rows))
            }
        }
    }

    struct Restore: AsyncParsableCommand {
        static let configuration: CommandConfiguration = CommandConfiguration(
            commandName: "restore", abstract: "Apply an earlier version of the cluster's settings again")

        @Argument(help: "Number or ID of the version (default: the one before the current one)") var version: String?
        @OptionGroup var node: ConnectionFlags
        @Flag(help: "Only print the differences, and have the nodes check the version") var dryRun: Bool = false

        func run() async throws {
            try await node.withNode { [version, dryRun] connection in
                let versions: [Version] = try await ConfigCommand.versions(at: connection)
                guard let current = versions.first else {
                    throw CommandError(
                        "the cluster has no settings to restore; `peerbuild config apply FILE` sets some")
                }
                // Before the first version, the cluster had no settings.
                let name: String? = version ?? (current.parent.isEmpty ? nil : current.parent)
                let text: String = try name.map { try ConfigCommand.find($0, in: versions).text } ?? ""
                try await ConfigCommand.apply(
                    text, named: "that version", after: current, dryRun: dryRun, at: connection)
            }
        }
    }

    /// Returns the versions, the current one first.
    private static func versions(at connection: NodeConnection) async throws -> [Version] {
        try await connection.call("config", timeout: timeout) {
            try await $0.administration.listSettings(.init(), options: $1).versions
        }
    }

    /// A number names the version that has not lost.
    private static func find(_ name: String, in versions: [Version]) throws -> Version {
        if let numbered = versions.first(where: { "\($0.number)" == name && $0.state != "lost" }) { return numbered }
        // A shorter text could be the number of a version that is no longer kept.
        let found: [Version] = name.count < 6 ? [] : versions.filter { $0.id.hasPrefix(name.lowercased()) }
        guard found.count == 1 else {
            throw CommandError(
                "the cluster has no version \"\(name)\" of its settings; `peerbuild config history` lists those that it keeps"
            )
        }
        return found[0]
    }

    private static func apply(
        _ text: String, named name: String, after current: Version?, dryRun: Bool, at connection: NodeConnection
    ) async throws {
        // A newer program may have written the current version.
        let earlier: SettingsDocument =
            (try? SettingsDocument(parsing: current?.text ?? "", name: "")) ?? SettingsDocument()
        let changes: [String] = try SettingsDocument(parsing: text, name: name).changes(since: earlier)
        for line in changes { Terminal.printResult(line) }
        let request: Peerbuild_V1_ApplySettingsRequest = .with {
            $0.text = text
            $0.parent = current?.id ?? ""
            $0.dryRun = dryRun
        }
        let response: Peerbuild_V1_ApplySettingsResponse = try await connection.call("config", timeout: timeout) {
            try await $0.administration.applySettings(request, options: $1)
        }
        for note in response.notes { Terminal.printError("note: " + Terminal.escaped(note)) }
        let nodes: String = response.nodes == 1 ? "1 node" : "\(response.nodes) nodes"
        let summary: String =
            dryRun
            ? "The settings are valid on \(nodes). Nothing was changed."
            : "Version \(response.version.number) is in effect on \(nodes)."
        Terminal.printError((changes.isEmpty ? "No value differs. " : "") + summary)
    }
}
