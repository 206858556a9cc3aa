/// The variables that the instructions of a stage see, and words with them.
struct StageVariables {
    private(set) var environment = EnvironmentList()
    /// ARG instructions so far, in the order of their first declarations.
    private(set) var arguments: [Instruction.Argument] = []
    private let escape: Unicode.Scalar

    init(escape: Unicode.Scalar) { self.escape = escape }

    /// Sets a variable that the stage's containers get, too.
    mutating func set(_ name: String, _ value: String) { environment.set(name, value) }

    /// Adds a build argument; one without a value is declared all the same.
    mutating func declare(_ argument: Instruction.Argument) {
        // What a scanner is told is none of the steps' business, and changes nothing for them.
        if let value = argument.value, !ScanTargets.arguments.contains(argument.name) {
            environment.set(argument.name, value)
        }
        if let position = arguments.firstIndex(where: { $0.name == argument.name }) {
            arguments[position] = argument
        } else {
            arguments.append(argument)
        }
    }

    /// `|2 A=1 B=2`: the build arguments in force, as the history of an image shows them; empty without any.
    var argumentTexts: [String] {
        let texts = arguments.map { $0.name + "=" + (environment[$0.name] ?? $0.value ?? "") }
        return texts.isEmpty ? [] : ["|\(texts.count)"] + texts
    }

    func expand(_ text: String) throws(DockerfileError) -> WordExpander.Outcome {
        try WordExpander.expand(text, options: .init(escape: escape)) { environment[$0] }
    }

    /// Expands a here-document, in which quotes have no meaning.
    func expandDocument(_ text: String) throws(DockerfileError) -> WordExpander.Outcome {
        var options = WordExpander.Options(escape: "\\")
        options.ignoresQuotes = true
        return try WordExpander.expand(text, options: options) { environment[$0] }
    }

    /// A text for vertex names: expanded as far as that is possible.
    func displayText(_ text: String, asShell: Bool = false, masking: [String] = []) -> String {
        var variables = environment
        for name in masking { variables.set(name, "****") }
        var options = WordExpander.Options(escape: escape)
        options.keepsQuotes = asShell
        options.keepsUnknown = asShell
        let expanded = (try? WordExpander.expand(text, options: options) { variables[$0] })?.text ?? text
        let keyword = expanded.prefix { !$0.isWhitespace }
        return keyword.uppercased() + expanded.dropFirst(keyword.count)
    }

    /// Warns of names that nobody set; a declared argument may lack a value.
    func reportUndefined(_ names: [String], _ lines: LineRange, _ linter: inout Linter) {
        let declared = Set(arguments.map(\.name))
        for name in Set(names).sorted() where !declared.contains(name) {
            let hint = GoText.suggestion(for: name, among: environment.keys).map { " (did you mean $\($0)?)" } ?? ""
            linter.report(.undefinedVar, "Usage of undefined variable '$\(name)'" + hint, lines)
        }
    }
}
