/// Collects lint violations and decides whether they fail the build.
struct Linter: Sendable {
    struct Violation: Hashable, Sendable {
        var rule: LintRule
        var message: String
        var lines: LineRange
    }

    private(set) var violations: [Violation] = []
    private let configuration: LintConfiguration
    /// The comments above the current instruction.
    ///
    /// A `check=skip=RULE` among them applies to that instruction only.
    var comments: [String] = []
    /// Set for the additional platforms of a build, which would repeat the violations of the first.
    var isSilent = false
    var release: FrontendRelease = .current
    /// Whether stages that the target does not need are checked.
    let coversAllStages: Bool

    init(_ configuration: LintConfiguration, coversAllStages: Bool = false) {
        self.configuration = configuration
        self.coversAllStages = coversAllStages
    }

    /// Records a violation; `comments` replaces the comments of the current instruction.
    mutating func report(_ rule: LintRule, _ message: String, _ lines: LineRange, comments: [String]? = nil) {
        guard !isSilent, configuration.merged(with: comments ?? self.comments).allows(rule) else { return }
        violations.append(Violation(rule: rule, message: message, lines: lines))
    }

    /// Throws if there are violations and `error=true` is set.
    func check() throws(DockerfileError) {
        guard configuration.isError, let first = violations.first else { return }
        let names = Set(violations.map(\.rule.rawValue)).sorted().joined(separator: ", ")
        throw DockerfileError(.lint, "lint violation found for rules: \(names)", lines: [first.lines])
    }

    /// Stage names that `FROM` can't refer to.
    private static let reservedNames = ["scratch", "context"]

    /// Checks the rules that need only the text of one instruction.
    mutating func lint(_ raw: RawInstruction) {
        comments = raw.comments
        defer { comments = [] }
        if raw.name == "MAINTAINER" {
            report(.maintainerDeprecated, "Maintainer instruction is deprecated in favor of using label", raw.lines)
        }
        if raw.name == "FROM" { lintStageName(raw) }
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

    /// Checks that a comment directly above a stage or argument starts with its name.
    mutating func lintDescription(_ keyword: String, _ names: [String], _ comments: [String], _ lines: LineRange) {
        guard let comment = comments.last, let first = names.first else { return }
        guard !names.contains(String(comment.prefix { $0 != " " })) else { return }
        let name = names.count > 1 ? "<arg_key>" : first
        report(
            .invalidDefinitionDescription,
            "Comment for \(keyword) should follow the format: `# \(name) <description>`", lines, comments: comments)
    }

    /// Checks the rules that concern the whole file.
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
        let lower = keywords.count { word, _ in word == word.lowercased() }
        let upper = keywords.count { word, _ in word == word.uppercased() }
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

    private static let secretWords: Set<String> = [
        "apikey", "auth", "credential", "credentials", "key", "password", "pword", "passwd", "secret", "token",
    ]
    /// Words that mark a variable as not secret.
    private static let allowedWords: Set<String> = ["public", "file", "version"]

    mutating func lintLegacy(_ name: String, _ lines: LineRange) {
        report(
            .legacyKeyValueFormat,
            "\"\(name) key=value\" should be used instead of legacy \"\(name) key value\" format", lines)
    }

    /// Reports names such as `TOKEN` and `GITHUB_TOKEN`, but not `TOKEN_PUBLIC_KEY`, `TOKEN_FILE` or `KEYBOARD`.
    mutating func lintSecret(_ name: String, _ variable: String, _ lines: LineRange) {
        let parts = Set(variable.lowercased().split(separator: "_").map(String.init))
        let isSecret: Bool = !parts.isDisjoint(with: Self.secretWords) || release.suspectsPSW && parts.contains("psw")
        guard isSecret, parts.isDisjoint(with: Self.allowedWords) else { return }
        report(
            .secretsUsedInArgOrEnv,
            "Do not use ARG or ENV instructions for sensitive data (\(name) \(GoText.quoted(variable)))", lines)
    }

    mutating func lintPort(_ port: String, _ lines: LineRange) {
        let parts = port.split(separator: "/", maxSplits: 1)
        if parts.count == 2, parts[1] != parts[1].lowercased() {
            report(
                .exposeProtoCasing, "Defined protocol '\(port)' in EXPOSE instruction should be lowercase", lines)
        }
        if port.contains(":") {
            report(
                .exposeInvalidFormat,
                "EXPOSE instruction should not define an IP address or host-port mapping, found '\(port)'", lines)
        }
    }
}
