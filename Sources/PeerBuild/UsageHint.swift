internal import ArgumentParser
internal import Interfaces

/// Explains a command line that cannot be parsed, and suggests what was probably meant.
struct UsageHint {
    /// Maps commands of other programs to the equivalent PeerBuild commands.
    private static let synonyms = [
        "ps": "status", "ls": "status", "info": "status", "nodes": "status", "members": "status", "run": "node",
        "start": "node", "serve": "node", "daemon": "node", "join": "node", "logs": "attach", "stop": "leave",
        "kill": "cancel", "df": "du", "gc": "prune", "buildx": "build", "images": "image", "logout": "context",
    ]

    /// The deepest subcommand that the arguments select, its path, and the remaining arguments.
    private(set) var command: any ParsableCommand.Type
    private(set) var path: String
    private(set) var rest: ArraySlice<String>

    /// `arguments` do not include the program name.
    init(_ arguments: [String], of root: any ParsableCommand.Type) {
        command = root
        path = root.configuration.commandName ?? ""
        rest = arguments.dropFirst(arguments.first == "help" ? 1 : 0)
        while let word = rest.first, let next = subcommand(word) {
            command = next
            path = path + " " + (next.configuration.commandName ?? word)
            rest = rest.dropFirst()
        }
    }

    private func subcommand(_ word: String) -> (any ParsableCommand.Type)? {
        command.configuration.subcommands.first {
            $0.configuration.commandName == word || $0.configuration.aliases.contains(word)
        }
    }

    /// The message for an unknown subcommand, or nil if there is none.
    var unknownCommand: String? {
        let names = command.configuration.subcommands.compactMap { $0.configuration.commandName }
        guard !names.isEmpty, let word = rest.first, !word.hasPrefix("-"), word != "help" else { return nil }
        let meant =
            Self.synonyms[word].flatMap { names.contains($0) ? $0 : nil } ?? Spelling.nearest(to: word, in: names)
        return "`\(word)` is not a command of `\(path)`" + (meant.map { "; did you mean `\(path) \($0)`?" } ?? "")
            + "\n`\(path) \(ShortHelp.fullFlag)` lists the commands."
    }

    /// Improves the parser's error message.
    func text(for message: String) -> String {
        unknownCommand ?? (improved(message) + "\n`\(path) --help` shows the usage.")
    }

    private func improved(_ message: String) -> String {
        if let word = rest.first(where: { subcommand($0) != nil }) {
            return
                "options must follow the command: `\(path) \(word) \(rest.filter { $0 != word }.joined(separator: " "))`"
        }
        if message.hasPrefix("Missing expected argument '<context>'") {
            return "the directory to build is missing; `\(path) .` builds the current one"
        }
        let help = command.helpMessage(columns: 200).split { !$0.isLetter && !$0.isNumber && $0 != "-" }
        let options = help.filter { $0.hasPrefix("--") }.map(String.init)
        // The parser reads `-tag` as `-t -a -g`, and reports an option that the user did not write.
        for word in rest.map({ $0.prefix { $0 != "=" } }) where word.count > 2 && options.contains("-" + word) {
            return "`\(word)` is not an option; did you mean `-\(word)`?"
        }
        return message.prefix(1).lowercased() + message.dropFirst()
    }
}
