internal import GoFormats
internal import LLB
internal import OCI

/// Converts the instructions of stages to LLB and updates their image configs.
///
/// Stages must be converted in file order, after the stages that they depend on.
struct StageConversion {
    /// The PATH if neither the image nor the Dockerfile sets one.
    private static let defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

    let options: DockerfileOptions
    let globals: GlobalArguments
    let target: Platform
    /// SOURCE_DATE_EPOCH in seconds since 1970.
    let epoch: Int64?
    var context: BuildContext
    var stages: StageGraph
    var draft: LLBDraft
    /// A working copy of the stage that is being converted; `number` is its index in `stages`.
    var stage: StagePlan
    var number: Int

    /// Converts a stage whose dependencies are already converted.
    mutating func convert(_ number: Int) throws(DockerfileError) {
        self.number = number
        stage = stages.plans[number]
        if let base = stage.base { stage.inherit(stages.plans[base]) }
        do throws(DockerfileError) { try resetBase() } catch { throw error.located(at: [stage.lines]) }
        begin()
        try ConversionBudget.spend(stage.variables.environment.bytes)
        for step in stage.steps {
            stage.isInTrigger = step.isTrigger
            draft.linter.comments = step.instruction.comments
            defer { draft.linter.comments = [] }
            do throws(DockerfileError) { try convert(step) } catch {
                throw error.located(at: [step.instruction.lines])
            }
        }
        stage.isDispatched = true
        stages.plans[number] = stage
    }

    /// Initializes the environment, working directory and user from the base image.
    private mutating func begin() {
        let image = stage.image
        var variables = image.config.env ?? []
        if !variables.contains(where: { $0.hasPrefix("PATH=") }), image.os != "windows" {
            variables.append("PATH=" + Self.defaultPath)
            stage.image.config.env = variables
        }
        for text in variables {
            let (name, value) = text.cut(at: "=")
            stage.variables.environment.set(name, value ?? "")
        }
        let directory = image.config.workingDir ?? "/"
        stage.directory = GoPath.isAbsolute(directory) ? directory : GoPath.rooted(directory)
    }

    private mutating func convert(_ step: StagePlan.Step) throws(DockerfileError) {
        let instruction = step.instruction
        // The history is copied for each entry.
        try ConversionBudget.spend(stage.image.history?.count ?? 0)
        try ConversionBudget.spend(repeatedBytes(instruction))
        switch instruction.body {
        case .arg(let arguments): try setArguments(arguments, instruction)
        case .env(let pairs, let isLegacy):
            for pair in try record("ENV", pairs, isLegacy: isLegacy, instruction) {
                draft.linter.lintSecret("ENV", pair.key, instruction.lines)
                stage.variables.environment.set(pair.key, pair.value)
                stage.setImageVariable(pair)
            }
        case .label(let pairs, let isLegacy):
            for pair in try record("LABEL", pairs, isLegacy: isLegacy, instruction) {
                stage.image.config.labels = (stage.image.config.labels ?? [:]).merging([pair.key: pair.value]) { $1 }
            }
        case .run(let run):
            try ConversionBudget.spend(stage.variables.environment.bytes)
            try convertRun(run, step)
        case .copy(let copy): try convertCopy(copy, step)
        case .workdir(let path): try setDirectory(path, instruction)
        case .unset(let field, let names): try unset(field, names, instruction)
        default: try configure(instruction)
        }
    }

    private mutating func setArguments(
        _ arguments: [Instruction.Argument], _ instruction: Instruction
    ) throws(DockerfileError) {
        var texts: [String] = []
        // Process them in order, because a default may use an earlier argument.
        for written in arguments {
            var argument = written
            draft.linter.lintSecret("ARG", argument.name, instruction.lines)
            if let provided = globals.provided[argument.name] {
                argument.value = provided
            } else if let value = argument.value {
                argument.value = try expand(value, instruction)
            } else {
                argument.value = globals.variables[argument.name]
            }
            try ConversionBudget.spend((argument.value?.utf8.count ?? 0) + stage.variables.arguments.count)
            stage.outline.record(written, argument.value, isGlobal: globals.provides(written), instruction)
            stage.variables.declare(argument)
            texts.append(argument.name + (argument.value.map { "=" + $0 } ?? ""))
        }
        history("ARG " + texts.joined(separator: " "), makesLayer: false)
    }

    private mutating func setDirectory(_ text: String, _ instruction: Instruction) throws(DockerfileError) {
        let path = try expand(text, instruction)
        if !stage.hasWorkdir, !GoPath.isAbsolute(path) {
            draft.linter.report(
                .workdirRelativePath,
                "Relative workdir \(GoText.quoted(path)) can have unexpected results if the base image changes",
                instruction.lines)
        }
        stage.hasWorkdir = true
        // Keep an absolute path as written, including a trailing slash, because it goes into the image config.
        let current = stage.directory
        let directory = path.isEmpty ? current : GoPath.isAbsolute(path) ? path : GoPath.resolve(path, in: current)
        stage.directory = directory
        stage.image.config.workingDir = directory
        if directory != "/" {
            var action = Pb_FileActionMkDir()
            action.path = GoPath.clean(directory)
            action.mode = 0o755
            action.makeParents = true
            // With an epoch, the directory and its layer are reproducible.
            action.timestamp = epoch.map { $0 * 1_000_000_000 } ?? -1
            if let user = stage.image.config.user?.nonEmpty { action.owner = owner(user) }
            let name = stepName(stage.variables.displayText(instruction.original))
            stage.root = draft.builder.addFile(
                [.makeDirectory(action)], over: stage.root,
                metadata: .named(name, command: instruction.original), locations: draft.locations(instruction.lines))
        }
        history("WORKDIR " + directory, makesLayer: directory != "/")
    }

    // MARK: Shared helpers

    /// The bytes of the stage's state and of source locations that each op of an instruction repeats.
    func repeatedBytes(_ instruction: Instruction) -> Int {
        let texts = [stage.directory, stage.displayName, stage.image.config.user ?? ""]
        return texts.reduce(0) { $0 + $1.utf8.count }
            + 4 * ConversionBudget.stepBytes * max(0, instruction.lines.end - instruction.lines.start)
    }

    /// Expands a word with the stage's variables and reports undefined ones.
    mutating func expand(_ text: String, _ instruction: Instruction) throws(DockerfileError) -> String {
        let outcome = try stage.variables.expand(text)
        stage.variables.reportUndefined(outcome.unknown, instruction.lines, &draft.linter)
        return outcome.text
    }

    /// Expands the pairs of ENV or LABEL, and adds the instruction to the history.
    ///
    /// All values see the variables as they were before the instruction.
    private mutating func record(
        _ keyword: String, _ pairs: [Instruction.Pair], isLegacy: Bool, _ instruction: Instruction
    ) throws(DockerfileError) -> [Instruction.Pair] {
        if isLegacy { draft.linter.lintLegacy(keyword, instruction.lines) }
        let expanded = try pairs.map { (pair) throws(DockerfileError) in
            Instruction.Pair(key: try expand(pair.key, instruction), value: try expand(pair.value, instruction))
        }
        history(keyword + expanded.map { " \($0.key)=\($0.value)" }.joined(), makesLayer: false)
        return expanded
    }

    mutating func stepName(_ text: String) -> String {
        stage.nextStepName(text, showsPlatform: options.isMultiPlatform)
    }

    mutating func history(_ text: String, makesLayer: Bool, isBuildKitStep: Bool = false) {
        let entry = ImageConfig.History(
            created: epoch.map { Timestamp(seconds: $0).rfc3339 },
            createdBy: text + (isBuildKitStep ? " # buildkit" : ""), comment: "buildkit.dockerfile.v0",
            emptyLayer: makesLayer ? nil : true)
        stage.image.history = (stage.image.history ?? []) + [entry]
    }

    /// Parses a file owner, and marks the stage's user database as used.
    mutating func owner(_ text: String) -> Pb_ChownOpt {
        stages.use("/etc/passwd", of: number)
        stages.use("/etc/group", of: number)
        return Pb_ChownOpt(options.release.omitsEmptyGroup && text.hasSuffix(":") ? String(text.dropLast()) : text)
    }

    /// Returns the source from which a step reads `path`.
    ///
    /// Throws `failure` for a stage that is not converted yet.
    mutating func edge(
        of source: StagePlan.StepSource, reading path: String, failure: String
    ) throws(DockerfileError) -> DefinitionBuilder.Edge? {
        switch source {
        case .scratch: return nil
        case .context: return try context.edge(reading: path)
        case .plan(let other):
            guard other >= stages.stageCount || stages.plans[other].isDispatched else {
                throw DockerfileError(.invalidInstruction, failure)
            }
            stages.use(path, of: other)
            return stages.plans[other].root
        }
    }

    /// Restricts the local sources to the paths that steps read.
    ///
    /// Call it after the last stage.
    mutating func followUsedPaths() {
        stages.use("/", of: stages.target)
        if context.isLocal, let edge = context.edge { follow(context.usedPaths, edge) }
        for (source, paths) in stages.usedDirectories { follow(paths, source) }
    }

    private mutating func follow(_ paths: Set<String>, _ edge: DefinitionBuilder.Edge) {
        guard !paths.isEmpty, !paths.contains("/") else { return }
        let relative = paths.map { String($0.drop { $0 == "/" }) }.sorted()
        draft.builder.updateSource(edge) { $0["local.followpaths"] = relative.json.text }
    }
}
