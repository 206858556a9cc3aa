internal import GoFormats
internal import OCI

/// `FROM --reset` and `--unset`, which remove what a stage has inherited.
extension StageConversion {
    /// Clears the fields that the stage's FROM names; `StageGraph` has skipped the triggers already.
    mutating func resetBase() throws(DockerfileError) {
        guard !stage.resets.isEmpty else { return }
        try options.release.requireRemoval("--reset")
        for field in ConfigField.allCases where stage.resets.contains(field) {
            switch field {
            case .cmd: stage.image.config.cmd = nil
            case .entrypoint: stage.image.config.entrypoint = nil
            case .env: try removeVariables((stage.image.config.env ?? []).map { $0.cut(at: "=").0 })
            case .expose: stage.image.config.exposedPorts = nil
            case .healthcheck: stage.image.config.healthcheck = nil
            case .label: stage.image.config.labels = nil
            case .onbuild: break
            case .shell: stage.image.config.shell = nil
            case .stopsignal: stage.image.config.stopSignal = nil
            case .user: stage.image.config.user = nil
            case .volume: stage.image.config.volumes = nil
            case .workdir: (stage.image.config.workingDir, stage.hasWorkdir) = (nil, true)
            }
        }
        // The field describes both commands.
        if (stage.image.config.cmd ?? []).isEmpty, (stage.image.config.entrypoint ?? []).isEmpty {
            stage.image.config.argsEscaped = nil
        }
    }

    /// Applies `ENV`, `LABEL` or `VOLUME` with `--unset`.
    mutating func unset(_ field: ConfigField, _ written: [String], _ instruction: Instruction) throws(DockerfileError) {
        try options.release.requireRemoval("--unset")
        let command: String = field.rawValue.uppercased() + " --unset "
        let names: [String] = try written.map { (name) throws(DockerfileError) in try expand(name, instruction) }
        guard !names.contains("") else {
            throw DockerfileError(.invalidInstruction, command + "names can not be blank")
        }
        switch field {
        case .env: try removeVariables(names)
        case .label:
            for name in names { stage.image.config.labels?[name] = nil }
            stage.image.config.labels = stage.image.config.labels?.nonEmpty
        default:
            let paths: Set<String> = Set(names.map { GoPath.clean($0) })
            try ConversionBudget.spend((stage.image.config.volumes ?? [:]).keys.reduce(0) { $0 + $1.utf8.count })
            stage.image.config.volumes =
                stage.image.config.volumes?.filter { !paths.contains(GoPath.clean($0.key)) }.nonEmpty
        }
        history(command + (field == .volume ? GoText.listed(names) : names.joined(separator: " ")), makesLayer: false)
    }

    /// Removes variables from the image, and build arguments of the same names.
    private mutating func removeVariables(_ names: [String]) throws(DockerfileError) {
        let removed: Set<String> = Set(names)
        try ConversionBudget.spend(stage.variables.environment.bytes)
        stage.variables.remove(removed)
        stage.image.config.env = stage.image.config.env?.filter { !removed.contains($0.cut(at: "=").0) }.nonEmpty
    }
}
