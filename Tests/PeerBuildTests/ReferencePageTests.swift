internal import ArgumentParser
internal import Authorization
internal import Daemon
internal import Foundation
internal import GarbageCollection
internal import Registry
internal import Testing

@testable internal import PeerBuild

/// Generates the CLI and configuration references and compares them with the files in docs/reference.
///
/// With `PEERBUILD_UPDATE_GOLDEN=1`, the tests rewrite the files.
@Suite struct ReferencePageTests {
    @Test func `the CLI reference matches the help of all commands`() throws {
        let introduction = """
            # CLI reference

            This page contains the `--help-all` output of every command. For the environment variables and file keys of
            `peerbuild node`, see the [configuration reference](configuration.md).

            Results go to standard output. Progress, warnings and logs go to standard error. Tables fit `$COLUMNS` or the
            terminal and may omit columns, so scripts should use `--format json`.

            | Exit code | Meaning |
            | --- | --- |
            | 0 | Success |
            | \(ExitStatus.failed) | The build or command failed |
            | \(ExitStatus.wouldRun) | `build --dry-run --exit-code`: a step would or may run |
            | \(ExitStatus.usage) | Usage error: an unknown flag or an invalid value |
            | \(ExitStatus.unreachable) | No node is reachable |
            | \(ExitStatus.cancelled) | Cancelled |
            """
        let connection = ["## Connection options", "```text\n\(Self.connectionOptions)\n```"]
        try compare(
            [introduction] + connection + sections(of: PeerBuildCommand.self, path: "peerbuild"), with: "cli.md")
    }

    @Test func `the configuration reference matches the declared settings`() throws {
        var blocks = [
            """
            # Configuration reference

            `peerbuild node` takes each setting from the first of these that sets it: a flag, an environment variable, the
            configuration file, the default. `peerbuild node --check-config` validates the configuration and prints every
            setting with its source.

            - **File**: `--config` or `PEERBUILD_CONFIG`, otherwise `\(ConfigurationFile.systemPath)` or, for a rootless node,
              `~/.config/peerbuild/peerbuild.toml`. It is TOML, and an existing `buildkitd.toml` works. The key
              `cluster.join` is `join` in the table `[cluster]`. `debug = true` and `trace = true` set the log level.
            - **Lists**: repeat the flag, use a TOML array, or separate the items with commas in a flag, a variable or a TOML
              string. Spaces around items do not count. An item that has a comma needs a TOML array or table. Role patterns,
              scope rules and constraints are split only in variables.
            - **Durations**: Go's syntax, such as `90s` or `1h30m`, and days, such as `7d`. A number alone is seconds.
            - **Sizes**: as in BuildKit, every unit is a power of 1024, so `20GB` and `20GiB` are equal. A number alone is
              bytes, and is refused below a million, except for packets and rates.
            - **Text**: files are UTF-8, with or without a byte order mark, and with any line ends.
            - **Mistakes**: an unknown `PEERBUILD_` variable, or a registry table that matches no host, gets a warning. A variable
              that resembles a restriction is an error.
            """
        ]
        for (title, settings) in NodeConfiguration.sections {
            blocks += ["## " + title, table(settings, defaults: NodeConfiguration())]
        }
        blocks += [
            "## Registries",
            """
            Each `[registry."HOST"]` table configures one registry. Each `[[registry."HOST".keypair]]` table adds a client
            certificate, with the paths `key` and `cert`.
            """,
            table(NodeConfiguration.registrySettings, defaults: RegistryHostConfiguration()),
            "## Cache scopes",
            """
            Each `[scope."PATTERN"]` table configures the [cache scopes](../how-to/secure/teams.md) that match, such as
            `shop/main` or `shop/main/pr-*`. `/` is the root scope. Restrictions also apply to their descendants.
            """,
            table(NodeConfiguration.scopeSettings, defaults: ScopePolicy()),
            "## Login rules",
            "Each `[[login.rule]]` table maps [OIDC tokens](../how-to/secure/roles.md) to a role and a scope.",
            table(NodeConfiguration.loginRuleSettings, defaults: LoginRule()),
            "## Garbage collection policies",
            "`[[worker.oci.gcpolicy]]` tables replace the default policies. They are applied in order.",
            table(NodeConfiguration.gcPolicySettings, defaults: DiskLimits.Policy()),
        ]
        try compare(blocks, with: "configuration.md")
    }

    /// The help of `ConnectionFlags`, which the page has only once.
    private static var connectionOptions: String {
        ConnectionFlags.helpMessage(columns: 110).components(separatedBy: "OPTIONS:\n")[1]
            .components(separatedBy: "\n  -h, --help")[0]
    }

    private func sections(of command: any ParsableCommand.Type, path: String) -> [String] {
        let help = PeerBuildCommand.helpMessage(for: command, columns: 110).trimmingCharacters(in: .newlines)
            .replacing(Self.connectionOptions, with: "  (connection options)")
        return ["## " + path, "```text\n\(help)\n```"]
            + command.configuration.subcommands.flatMap {
                sections(of: $0, path: path + " " + ($0.configuration.commandName ?? ""))
            }
    }

    private func table<Root>(_ settings: [Setting<Root>], defaults: Root) -> String {
        let rows = settings.map { setting in
            let names = [setting.flag.map { "--" + $0 }, setting.variable].compactMap(\.self)
            let cells = [
                (names + [setting.key] + setting.aliases).map { "`\($0)`" }.joined(separator: "<br>"),
                setting.help, (setting.syntax.isList ? "list; each " : "") + setting.syntax.expected,
                setting.defaultDescription ?? setting.defaultText(in: defaults).map { "`\($0)`" } ?? "",
            ]
            return "| " + cells.map { $0.replacing("|", with: "\\|") }.joined(separator: " | ") + " |"
        }
        return (["| Setting | Description | Value | Default |", "| --- | --- | --- | --- |"] + rows)
            .joined(separator: "\n")
    }

    private func compare(_ blocks: [String], with name: String) throws {
        let notice = "<!-- Generated by Tests/PeerBuildTests/ReferencePageTests.swift. Do not edit. -->"
        let text = ([notice] + blocks).joined(separator: "\n\n") + "\n"
        let file = URL(filePath: #filePath).appending(path: "../../../docs/reference/" + name).standardized
        if ProcessInfo.processInfo.environment["PEERBUILD_UPDATE_GOLDEN"] == "1" {
            try FileManager.default.createDirectory(
                at: file.deletingLastPathComponent(), withIntermediateDirectories: true)
            try Data(text.utf8).write(to: file)
        }
        let isCurrent = try String(contentsOf: file, encoding: .utf8) == text
        #expect(isCurrent, "docs/reference/\(name) is out of date; rerun this test with PEERBUILD_UPDATE_GOLDEN=1")
    }
}
