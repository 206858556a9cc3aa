/// The variables that a stage's instructions see, and their expansion.
struct StageVariables {
    var environment = EnvironmentList()
    /// ARG instructions so far, in the order of their first declarations.
    private(set) var arguments: [Instruction.Argument] = []
    let escape: Unicode.Scalar

    /// Declares a build argument, with or without a value.
    mutating func declare(_ argument: Instruction.Argument) {
        // SBOM scan arguments must not change the steps' environment or cache keys.
        if let value = argument.value, !ScanTargets.arguments.contains(argument.name) {
            environment.set(argument.name, value)
        }
        if let position = arguments.firstIndex(where: { $0.name == argument.name }) {
            arguments[position] = argument
        } else {
            arguments.append(argument)
        }
    }

    /// Removes variables and build arguments.
    mutating func remove(_ names: Set<String>) {
        environment.remove(names)
        arguments.removeAll { names.contains($0.name) }
    }

    /// The build arguments as the image history shows them, such as `|2 A=1 B=2`; empty without any.
    var argumentTexts: [String] {
        let texts = arguments.map { $0.name + "=" + (environment[$0.name] ?? $0.value ?? "") }
        return texts.isEmpty ? [] : ["|\(texts.count)"] + texts
    }

    func expand(_ text: String) throws(DockerfileError) -> WordExpander.Outcome {
        // Each variable is searched for, and so is the one that the word may set.
        try ConversionBudget.spend((1 + text.utf8.count { $0 == UInt8(ascii: "$") }) * environment.entries.count)
        return try WordExpander.expand(text, options: .init(escape: escape)) { environment[$0] }
    }

    /// Expands a heredoc, in which quotes have no meaning.
    func expandDocument(_ text: String) throws(DockerfileError) -> WordExpander.Outcome {
        try WordExpander.expand(text, options: .init(escape: "\\", ignoresQuotes: true)) { environment[$0] }
    }

    /// Expands text for a step name, as far as possible.
    func displayText(_ text: String, asShell: Bool = false, masking: [String] = []) -> String {
        var variables = environment
        for name in masking { variables.set(name, "****") }
        let options = WordExpander.Options(
            escape: escape, keepsQuotes: asShell, keepsEscapes: asShell, keepsUnknown: asShell)
        let expanded = (try? WordExpander.expand(text, options: options) { variables[$0] })?.text ?? text
        let keyword = expanded.prefix { !$0.isWhitespace }
        return keyword.uppercased() + expanded.dropFirst(keyword.count)
    }

    /// Warns about undefined variables.
    ///
    /// A declared argument without a value is not undefined.
    func reportUndefined(_ names: [String], _ lines: LineRange, _ linter: inout Linter) {
        let declared = Set(arguments.map(\.name))
        for name in Set(names).sorted() where !declared.contains(name) {
            let hint = GoText.suggestion(for: name, among: environment.keys).map { " (did you mean $\($0)?)" } ?? ""
            linter.report(.undefinedVar, "Usage of undefined variable '$\(name)'" + hint, lines)
        }
    }
}
