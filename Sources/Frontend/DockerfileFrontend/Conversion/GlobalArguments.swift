internal import OCI

/// The variables that FROM sees, and stages that declare them: the platforms', then the ARG instructions before FROM.
struct GlobalArguments {
    /// Build arguments of the request; they win over defaults.
    private(set) var provided: [String: String]
    private(set) var variables = EnvironmentList()
    /// The ARG instructions before the first FROM, by name.
    private(set) var declared: [String: StageOutline.Argument] = [:]
    /// The character that escapes others in this Dockerfile.
    let escape: Unicode.Scalar

    /// Sets the variables that need no instruction, such as TARGETPLATFORM.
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
            // The default is not even read: it may be one that fails, `${NAME:?is needed}`.
            variables.set(argument.name, value)
        } else if let value = argument.value {
            do throws(DockerfileError) {
                let outcome = try expand(value)
                variables.set(argument.name, outcome.text)
                needs = Set(outcome.used)
            } catch { throw error.located(at: [instruction.lines]) }
        }
        // A default that adds to the argument itself needs what the earlier one did.
        if needs.remove(argument.name) != nil { needs.formUnion(declared[argument.name]?.needs ?? []) }
        declared[argument.name] = StageOutline.Argument(
            name: argument.name, value: variables[argument.name] ?? "",
            description: StageOutline.description(of: argument.name, in: instruction.comments),
            lines: instruction.lines, needs: needs)
    }

    /// Warns of base images that have no name unless build arguments are given.
    private func lintDefaults(_ file: ParsedDockerfile, _ linter: inout Linter) {
        var defaults = variables
        for instruction in file.globalArguments {
            guard case .arg(let arguments) = instruction.body else { continue }
            for argument in arguments {
                guard let value = argument.value else { continue }
                // The build fails for the same reason soon.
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

    /// Expands a word of FROM, with these variables unless others are given.
    func expand(
        _ text: String, _ values: EnvironmentList? = nil
    ) throws(DockerfileError) -> WordExpander.Outcome {
        let values = values ?? variables
        return try WordExpander.expand(text, options: .init(escape: escape)) { values[$0] }
    }

    /// Whether an ARG instruction of a stage, by its name alone, takes over a variable of these.
    func provides(_ argument: Instruction.Argument) -> Bool {
        argument.value == nil && provided[argument.name] == nil && variables[argument.name] != nil
    }

    /// Replaces the value of SOURCE_DATE_EPOCH by the seconds that it came to.
    ///
    /// Whoever declares the argument sees the number, or nothing where the source has no time.
    mutating func date(to epoch: Int64?) {
        let name = SourceDateEpoch.argument
        let seconds = epoch.map { String($0) }
        if provided[name] != nil { provided[name] = seconds }
        guard variables[name] != nil else { return }
        if let seconds { variables.set(name, seconds) } else { variables.remove(name) }
    }
}
