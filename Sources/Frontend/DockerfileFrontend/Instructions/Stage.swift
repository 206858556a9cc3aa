/// A build stage as written: FROM and what follows it.
struct Stage: Hashable, Sendable {
    /// The name after AS, in lower case; empty for an unnamed stage.
    var name: String
    /// The argument of FROM, not expanded.
    var baseName: String
    var platform: String
    var original: String
    /// The word FROM as written.
    var fromKeyword: String
    var instructions: [Instruction] = []
    var lines: LineRange
    var comments: [String] = []
    /// The values of `--reset`.
    var resets: Set<ConfigField> = []
}

/// A field of an image's config, named after the instruction that sets it.
enum ConfigField: String, CaseIterable, Sendable {
    case cmd, entrypoint, env, expose, healthcheck, label, onbuild, shell, stopsignal, user, volume, workdir
}

/// A parsed Dockerfile: global arguments and stages.
struct ParsedDockerfile: Sendable {
    var directives: ParserDirectives
    /// ARG instructions before the first FROM.
    var globalArguments: [Instruction] = []
    var stages: [Stage] = []

    /// Parses a file without linting it.
    init(_ text: String) throws(DockerfileError) {
        var linter = Linter(try LintConfiguration(""))
        linter.isSilent = true
        try self.init(try LineReader(text), &linter)
    }

    /// Parses the raw instructions.
    ///
    /// `linter` keeps its violations even if this throws.
    init(_ file: LineReader, _ linter: inout Linter) throws(DockerfileError) {
        directives = file.directives
        for lines in file.emptyContinuations {
            linter.report(.noEmptyContinuation, "Empty continuation line", lines)
        }
        let parser = InstructionParser(escape: directives.escape)
        for raw in file.instructions {
            linter.lint(raw)
            do throws(DockerfileError) { try add(raw, parser, &linter) } catch {
                guard error.code == .syntax || error.code == .invalidInstruction else {
                    throw error.located(at: [raw.lines])
                }
                throw .syntax(error.message, at: raw.lines)
            }
        }
        guard !stages.isEmpty else { throw DockerfileError(.syntax, "dockerfile contains no stages to build") }
        linter.lintText(self)
    }

    private mutating func add(
        _ raw: RawInstruction, _ parser: InstructionParser, _ linter: inout Linter
    ) throws(DockerfileError) {
        guard raw.name != "FROM" else {
            let stage = try parser.stage(raw)
            if !stage.name.isEmpty { linter.lintDescription("FROM", [stage.name], raw.comments, raw.lines) }
            stages.append(stage)
            guard stages.count <= DockerfileLimits.stagesMax else {
                throw DockerfileError(
                    .limitExceeded, "the Dockerfile has more than \(DockerfileLimits.stagesMax) stages")
            }
            return
        }
        let instruction = try parser.instruction(raw)
        if case .arg(let arguments) = instruction.body {
            linter.lintDescription("ARG", arguments.map(\.name), raw.comments, raw.lines)
            if stages.isEmpty {
                globalArguments.append(instruction)
                return
            }
        }
        guard !stages.isEmpty else { throw DockerfileError(.syntax, "no build stage in current context") }
        stages[stages.count - 1].instructions.append(instruction)
    }
}
