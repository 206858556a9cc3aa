/// Collects violations and says whether they fail the build.
struct Linter: Sendable {
    /// One violation.
    struct Violation: Hashable, Sendable {
        var rule: LintRule
        var message: String
        var lines: [LineRange]
    }

    private(set) var violations: [Violation] = []
    private let configuration: LintConfiguration
    /// Comments above the instruction that is looked at: `check=skip=RULE` among them holds for it alone.
    var comments: [String] = []
    /// Set for further platforms of a build, which would repeat what the first has shown.
    var isSilent = false
    /// Whether stages count that the target does not need.
    let coversAllStages: Bool

    init(_ configuration: LintConfiguration, coversAllStages: Bool = false) {
        self.configuration = configuration
        self.coversAllStages = coversAllStages
    }

    mutating func report(_ rule: LintRule, _ message: String, _ lines: LineRange) {
        guard !isSilent, configuration.merged(with: comments).allows(rule) else { return }
        violations.append(Violation(rule: rule, message: message, lines: [lines]))
    }

    /// Throws when there are violations and they were asked to be errors.
    func check() throws(DockerfileError) {
        guard configuration.isError, !violations.isEmpty else { return }
        let names = Set(violations.map(\.rule.rawValue)).sorted().joined(separator: ", ")
        throw DockerfileError(
            .lint, "lint violation found for rules: \(names)", lines: violations.first?.lines ?? [])
    }
}
