internal import GoFormats
internal import OCI

/// The global build arguments: the automatic platform arguments, then the ARG instructions before the first FROM.
///
/// FROM instructions see all of them; a stage sees those that it redeclares.
struct GlobalArguments {
    /// The build arguments of the request, which override defaults.
    private(set) var provided: [String: String]
    private(set) var variables = EnvironmentList()
    /// The ARG instructions before the first FROM, by name.
    private(set) var declared: [String: StageOutline.Argument] = [:]
    /// The Dockerfile's escape character.
    let escape: Unicode.Scalar

    /// Sets the automatic arguments, such as TARGETPLATFORM.
    init(_ file: ParsedDockerfile, _ options: DockerfileOptions, build: Platform, target: Platform) {
        provided = options.buildArguments
        escape = file.directives.escape
        for (prefix, platform) in [("BUILD", build), ("TARGET", target)] {
            setAutomatic(prefix + "PLATFORM", platform.description)
            setAutomatic(prefix + "OS", platform.os)
            setAutomatic(prefix + "OSVERSION", platform.osVersion ?? "")
            setAutomatic(prefix + "ARCH", platform.architecture)
            setAutomatic(prefix + "VARIANT", platform.variant ?? "")
        }
        let stage = options.target.isEmpty ? file.stages.last?.name ?? "" : options.target
        setAutomatic("TARGETSTAGE", stage.isEmpty ? "default" : stage)
    }

    private mutating func setAutomatic(_ name: String, _ value: String) {
        variables.set(name, provided[name] ?? value)
    }

    /// Reads the ARG instructions before the first FROM.
    mutating func read(_ file: ParsedDockerfile, _ linter: inout Linter) throws(DockerfileError) {
        lintDefaults(file, &linter)
        for instruction in file.globalArguments {
            guard case .arg(let arguments) = instruction.body else { continue }
            for argument in arguments { try declare(argument, instruction) }
        }
    }

    private mutating func declare(
        _ argument: Instruction.Argument, _ instruction: Instruction
    ) throws(DockerfileError) {
        var needs: Set<String> = []
        if let value = provided[argument.name] {
            // Do not expand the default, which may fail, as in `${NAME:?is needed}`.
            variables.set(argument.name, value)
        } else if let value = argument.value {
            do throws(DockerfileError) {
                let outcome = try expand(value)
                variables.set(argument.name, outcome.text)
                needs = Set(outcome.used)
            } catch { throw error.located(at: [instruction.lines]) }
        }
        // A default that refers to the argument itself inherits the dependencies of the earlier declaration.
        if needs.remove(argument.name) != nil { needs.formUnion(declared[argument.name]?.needs ?? []) }
        declared[argument.name] = StageOutline.Argument(
            name: argument.name, value: variables[argument.name] ?? "",
            description: StageOutline.description(of: argument.name, in: instruction.comments),
            lines: instruction.lines, needs: needs)
    }

    /// Warns about base image names that are invalid with the default arguments.
    private func lintDefaults(_ file: ParsedDockerfile, _ linter: inout Linter) {
        var defaults = variables
        for instruction in file.globalArguments {
            guard case .arg(let arguments) = instruction.body else { continue }
            for argument in arguments {
                guard let value = argument.value else { continue }
                // The build will fail with the same error.
                guard let expanded = try? expand(value, defaults) else { return }
                defaults.set(argument.name, expanded.text)
            }
        }
        for stage in file.stages {
            guard let name = try? expand(stage.baseName, defaults).text else { return }
            guard (try? Reference(parsing: name)) == nil else { continue }
            linter.report(
                .invalidDefaultArgInFrom,
                "Default value for ARG \(stage.baseName) results in empty or invalid base image name", stage.lines)
        }
    }

    /// Expands a word of FROM, with the global arguments or with `values`.
    func expand(
        _ text: String, _ values: EnvironmentList? = nil
    ) throws(DockerfileError) -> WordExpander.Outcome {
        let values = values ?? variables
        return try WordExpander.expand(text, options: .init(escape: escape)) { values[$0] }
    }

    /// Reads a Boolean argument of the request, which needs no ARG, or else the global one.
    func isTrue(_ name: String) throws(DockerfileError) -> Bool {
        guard let text = provided[name] ?? variables[name], !text.isEmpty else { return false }
        guard let value = GoBool.parse(text) else {
            throw DockerfileError(.invalidAttribute, "invalid \(name) value \(GoText.quoted(text)); use true or false")
        }
        return value
    }

    /// Returns whether a stage's ARG without a value inherits a global argument.
    func provides(_ argument: Instruction.Argument) -> Bool {
        argument.value == nil && provided[argument.name] == nil && variables[argument.name] != nil
    }

    /// Replaces the value of SOURCE_DATE_EPOCH with the resolved seconds.
    ///
    /// The argument becomes unset if its source has no time.
    mutating func date(to epoch: Int64?) {
        let name = SourceDateEpoch.argument
        let seconds = epoch.map { String($0) }
        if provided[name] != nil { provided[name] = seconds }
        guard variables[name] != nil else { return }
        if let seconds { variables.set(name, seconds) } else { variables.remove([name]) }
    }
}
