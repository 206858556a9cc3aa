internal import OCI

/// Resolves the base and the platform of FROM instructions.
struct FromResolver {
    let globals: GlobalArguments
    let options: DockerfileOptions

    /// Returns the plan of a stage, without its instructions.
    func plan(_ stage: Stage, number: Int, _ linter: inout Linter) throws(DockerfileError) -> StagePlan {
        linter.comments = stage.comments
        defer { linter.comments = [] }
        let base = try globals.expand(stage.baseName)
        reportUndeclared(base.unknown, stage.lines, &linter)
        guard !base.text.isEmpty else {
            throw DockerfileError(.invalidInstruction, "base name (\(stage.baseName)) should not be blank")
        }
        var plan = StagePlan(
            baseName: base.text, name: stage.name, displayName: stage.name.isEmpty ? "stage-\(number)" : stage.name,
            isStage: true, original: stage.original, lines: stage.lines, comments: stage.comments,
            variables: StageVariables(escape: globals.escape))
        plan.ignoresCache = options.ignoresCache(stage: [stage.name, plan.displayName])
        plan.resets = stage.resets
        plan.outline.used = Set(base.used)
        if !stage.platform.isEmpty { plan.platform = try platform(of: stage, &plan.outline.used, &linter) }
        return plan
    }

    private func platform(
        of stage: Stage, _ used: inout Set<String>, _ linter: inout Linter
    ) throws(DockerfileError) -> Platform {
        let outcome = try globals.expand(stage.platform)
        used.formUnion(outcome.used)
        reportUndeclared(outcome.unknown, stage.lines, &linter)
        if outcome.unknown.isEmpty, Set(outcome.used) == ["TARGETPLATFORM"],
            outcome.text == globals.variables["TARGETPLATFORM"]
        {
            linter.report(
                .redundantTargetPlatform,
                "Setting platform to predefined \(stage.platform) in FROM is redundant as this is the default behavior",
                stage.lines)
        }
        let known = globals.variables.keys
        let hint = outcome.unknown.map { GoText.hint(for: $0, among: known) }.first { !$0.isEmpty } ?? ""
        guard !outcome.text.isEmpty else {
            throw DockerfileError(
                .invalidInstruction, "empty platform value from expression \(stage.platform)" + hint)
        }
        guard let platform = Platform(outcome.text) else {
            let isIncomplete = outcome.text.split(separator: "/", omittingEmptySubsequences: false).contains("")
            let reason =
                isIncomplete
                ? "\"\" is an invalid component of \(GoText.quoted(outcome.text)): platform specifier component must match "
                    + "\"^[A-Za-z0-9_.-]+$\": invalid argument"
                : "\(GoText.quoted(outcome.text)) is not os/architecture[/variant]"
            throw DockerfileError(
                .invalidInstruction, "failed to parse platform \(stage.platform): \(reason)" + hint)
        }
        // A stage that is named after its platform uses a constant on purpose.
        let isNamed = stage.name.contains(platform.os) || stage.name.contains(platform.architecture)
        if outcome.used.isEmpty, outcome.unknown.isEmpty, !isNamed {
            linter.report(
                .fromPlatformFlagConstDisallowed,
                "FROM --platform flag should not use constant value \(GoText.quoted(outcome.text))", stage.lines)
        }
        return platform
    }

    private func reportUndeclared(_ names: [String], _ lines: LineRange, _ linter: inout Linter) {
        for name in Set(names).sorted() where globals.declared[name] == nil {
            let known = globals.variables.keys + globals.declared.keys.sorted()
            linter.report(
                .undefinedArgInFrom, "FROM argument '\(name)' is not declared" + GoText.hint(for: name, among: known),
                lines)
        }
    }
}
