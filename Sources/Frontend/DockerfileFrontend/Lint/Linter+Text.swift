extension Linter {
    /// Stage names that `FROM` can't refer to.
    private static let reservedNames = ["scratch", "context"]

    /// The rules about one instruction that need only its text.
    mutating func lint(_ raw: RawInstruction) {
        comments = raw.comments
        defer { comments = [] }
        switch raw.name {
        case "MAINTAINER":
            report(.maintainerDeprecated, "Maintainer instruction is deprecated in favor of using label", raw.lines)
        case "FROM": lintStageName(raw)
        default: break
        }
    }

    private mutating func lintStageName(_ raw: RawInstruction) {
        let words = InstructionParser.words(raw.arguments)
        guard words.count == 3 else { return }
        if words[2] != words[2].lowercased() {
            report(.stageNameCasing, "Stage name '\(words[2])' should be lowercase", raw.lines)
        }
        let isLower = raw.keyword == raw.keyword.lowercased()
        guard isLower || raw.keyword == raw.name else { return }
        if words[1] != (isLower ? words[1].lowercased() : words[1].uppercased()) {
            report(.fromAsCasing, "'\(words[1])' and '\(raw.keyword)' keywords' casing do not match", raw.lines)
        }
    }

    /// A comment directly above a stage or an argument describes it, and so begins with its name.
    mutating func lintDescription(_ keyword: String, _ names: [String], _ comments: [String], _ lines: LineRange) {
        guard let comment = comments.last, let first = names.first else { return }
        guard !names.contains(String(comment.prefix { $0 != " " })) else { return }
        self.comments = comments
        defer { self.comments = [] }
        let name = names.count > 1 ? "<arg_key>" : first
        report(
            .invalidDefinitionDescription,
            "Comment for \(keyword) should follow the format: `# \(name) <description>`", lines)
    }

    /// The rules about the file as a whole.
    mutating func lintText(_ file: ParsedDockerfile) {
        var names: Set<String> = []
        for stage in file.stages where !stage.name.isEmpty {
            if Self.reservedNames.contains(stage.name) {
                report(
                    .reservedStageName,
                    "Stage name should not use the same name as reserved stage \(GoText.quoted(stage.name))",
                    stage.lines)
            }
            if !names.insert(stage.name).inserted {
                report(
                    .duplicateStageName,
                    "Duplicate stage name \(GoText.quoted(stage.name)), stage names should be unique", stage.lines)
            }
        }
        lintCasing(
            file.stages.flatMap { stage in
                [(stage.fromKeyword, stage.lines)] + stage.instructions.map { ($0.keyword, $0.lines) }
            })
    }

    private mutating func lintCasing(_ keywords: [(String, LineRange)]) {
        var upper = 0
        var lower = 0
        for (word, _) in keywords {
            if word == word.lowercased() { lower += 1 } else if word == word.uppercased() { upper += 1 }
        }
        let prefersLower = lower > upper
        for (word, lines) in keywords {
            let wanted = prefersLower ? word.lowercased() : word.uppercased()
            guard word != wanted else { continue }
            report(
                .consistentInstructionCasing,
                "Command '\(word)' should match the case of the command majority "
                    + "(\(prefersLower ? "lowercase" : "uppercase"))", lines)
        }
    }
}
