internal import ArgumentParser
internal import Foundation

/// The output of `--help`: the commands and options that most users need, without those of `--help-all`.
///
/// It filters the full text, because hidden options would also be missing from manual pages and shell completions.
enum ShortHelp {
    static let fullFlag = "--help-all"

    /// What the commands with long lists show; all others omit only `rarelyNeeded`.
    static let shown: [String: Set<String>] = [
        "peerbuild": [
            "connect", "build", "why", "explain", "history", "init", "node", "status", "dashboard", "login", "context",
            "prune", "doctor",
        ],
        "peerbuild build": [
            "--addr", "--context", "--file", "--tag", "--target", "--build-arg", "--platform", "--no-cache", "--secret",
            "--ssh", "--output", "--push", "--load", "--progress", "--dry-run",
        ],
        "peerbuild node": [
            "--config", "--check-config", "--name", "--root", "--addr", "--http", "--join", "--cluster-key-file",
            "--tlscacert", "--tlscert", "--tlskey", "--slots", "--cache-max", "--log-level",
        ],
        "peerbuild login": ["--tlscacert", "--scope"],
        "peerbuild connect": ["--context", "--tlscacert", "--tlscert", "--tlskey", "--login", "--stop"],
    ]
    /// A context makes these unnecessary.
    private static let rarelyNeeded: Set = ["--tlscacert", "--tlscert", "--tlskey", "--tlsservername"]

    /// Returns nil unless the arguments, without the program's name, ask for nothing but the help of a command.
    static func text(for arguments: [String], columns: Int? = nil) -> String? {
        let hint = UsageHint(arguments, of: PeerBuildCommand.self)
        let isBare = arguments.isEmpty || arguments.first == "help"
        guard hint.rest.isEmpty ? isBare : hint.rest == ["--help"] || hint.rest == ["-h"] else { return nil }
        var (lines, isList, isShown, omitted) = ([Substring](), false, true, 0)
        let full = PeerBuildCommand.helpMessage(for: hint.command, columns: columns)
        for line in full.split(separator: "\n", omittingEmptySubsequences: false) {
            if !line.hasPrefix(" ") {
                if !line.isEmpty { isList = line == "OPTIONS:" || line.hasSuffix("SUBCOMMANDS:") }
                isShown = true
            } else if isList, !line.hasPrefix("   "), !line.hasPrefix("  See ") {
                isShown = shows(line, of: hint.path)
                if !isShown { omitted += 1 }
            }
            if isShown { lines.append(line) }
        }
        let text = lines.joined(separator: "\n").trimmingCharacters(in: .newlines)
        let what = hint.command.configuration.subcommands.isEmpty ? "options" : "commands"
        return omitted == 0 ? text : text + "\n\n`\(hint.path) \(fullFlag)` shows \(omitted) more \(what)."
    }

    /// Decides the first line of an entry, such as `  -t, --tag <tag>  Name the image`.
    private static func shows(_ line: Substring, of path: String) -> Bool {
        let words = line.split { $0 == " " || $0 == "," }.map(String.init)
        let name = words.prefix(2).first { $0.hasPrefix("--") } ?? words.first ?? ""
        return ["--help", "--version"].contains(name) || shown[path]?.contains(name) ?? !rarelyNeeded.contains(name)
    }
}
