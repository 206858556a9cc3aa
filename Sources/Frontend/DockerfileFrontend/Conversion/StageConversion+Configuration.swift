internal import GoFormats
internal import OCI

extension StageConversion {
    /// Applies an instruction that changes only the image config.
    mutating func configure(_ instruction: Instruction) throws(DockerfileError) {
        let text: String
        switch instruction.body {
        case .user(let name):
            let user = try expand(name, instruction)
            stage.image.config.user = user.nonEmpty
            text = "USER " + user
        case .cmd(let command):
            lintOnce("CMD", instruction)
            let words = containerCommand(command, instruction)
            stage.image.config.cmd = words.nonEmpty
            stage.image.config.argsEscaped = true
            text = "CMD " + GoText.quoted(words)
        case .entrypoint(let command):
            lintOnce("ENTRYPOINT", instruction)
            let words = containerCommand(command, instruction)
            stage.image.config.entrypoint = words.nonEmpty
            // The base image's CMD belongs to the entrypoint that is being replaced.
            if stage.lastOccurrences["CMD"] == nil { stage.image.config.cmd = nil }
            text = "ENTRYPOINT " + GoText.quoted(words)
        case .expose(let ports):
            var specs: [String] = []
            for port in ports.sorted() {
                for word in try stage.variables.expand(port).words {
                    draft.linter.lintPort(word, instruction.lines)
                    specs += try PortRange.expand(word)
                }
            }
            var all = stage.image.config.exposedPorts ?? [:]
            for spec in specs { all[spec] = ImageConfig.Empty() }
            stage.image.config.exposedPorts = all.isEmpty ? nil : all
            text = "EXPOSE " + (options.release.hasPlainPorts ? specs.joined(separator: " ") : GoText.listed(specs))
        case .volume(let paths):
            var expanded: [String] = []
            for path in paths { expanded.append(try expand(path, instruction)) }
            guard !expanded.contains("") else {
                throw DockerfileError(.invalidInstruction, "VOLUME specified can not be an empty string")
            }
            var all = stage.image.config.volumes ?? [:]
            for path in expanded { all[path] = ImageConfig.Empty() }
            stage.image.config.volumes = all
            text = "VOLUME " + GoText.listed(expanded)
        case .stopSignal(let name):
            let signal = try expand(name, instruction)
            guard StopSignal.isValid(signal) else {
                throw DockerfileError(.invalidInstruction, "Invalid signal: \(signal)")
            }
            stage.image.config.stopSignal = signal
            text = "STOPSIGNAL " + signal
        case .healthcheck(let health):
            lintOnce("HEALTHCHECK", instruction)
            stage.image.config.healthcheck = health
            text = "HEALTHCHECK " + health.historyText
        case .shell(let words):
            stage.image.config.shell = words
            text = "SHELL " + GoText.listed(words)
        case .onBuild(let expression):
            stage.image.config.onBuild = (stage.image.config.onBuild ?? []) + [expression]
            return
        case .maintainer(let name):
            stage.image.author = name
            text = "MAINTAINER " + name
        case .arg, .env, .label, .run, .copy, .workdir, .unset: return
        }
        history(text, makesLayer: false)
    }

    /// Warns about an earlier instruction of the same kind, which this one overrides.
    private mutating func lintOnce(_ name: String, _ instruction: Instruction) {
        if let earlier = stage.lastOccurrences[name] {
            draft.linter.report(
                .multipleInstructionsDisallowed,
                "Multiple \(instruction.keyword) instructions should not be used in the same stage because only the "
                    + "last one will be used", earlier)
        }
        stage.lastOccurrences[name] = instruction.lines
    }

    /// Returns the arguments of CMD or ENTRYPOINT.
    ///
    /// The shell form is not a warning if SHELL is set.
    private mutating func containerCommand(
        _ command: Instruction.CommandLine, _ instruction: Instruction
    ) -> [String] {
        guard command.isShellForm else { return command.words }
        if (stage.image.config.shell ?? []).isEmpty {
            draft.linter.report(
                .jsonArgsRecommended,
                "JSON arguments recommended for \(instruction.keyword) to prevent unintended behavior related to OS "
                    + "signals", instruction.lines)
        }
        return stage.shell + [command.words.joined(separator: " ")]
    }
}

extension ImageConfig.Healthcheck {
    fileprivate var historyText: String {
        let durations = [
            ("Interval", interval), ("Timeout", timeout), ("StartPeriod", startPeriod),
            ("StartInterval", startInterval),
        ]
        let texts = durations.map { "\($0):\(GoDuration.format(nanoseconds: $1 ?? 0))" }.joined(separator: " ")
        return "{Test:\(GoText.listed(test ?? [])) \(texts) Retries:\(retries ?? 0)}"
    }
}

/// Port specifications of EXPOSE.
enum PortRange {
    /// Expands `80`, `80/udp` or `8000-8010/tcp` to single ports with their protocol.
    ///
    /// A host part is ignored.
    static func expand(_ text: String) throws(DockerfileError) -> [String] {
        let (ports, transport) = text.cut(at: "/")
        let name = transport?.nonEmpty?.lowercased() ?? "tcp"
        guard ["tcp", "udp", "sctp"].contains(name) else { throw failure(text, "invalid proto: \(name)") }
        let container = String(ports.split(separator: ":", omittingEmptySubsequences: false).last ?? "")
        let ends = container.split(separator: "-", omittingEmptySubsequences: false).map { Int($0) }
        guard (1...2).contains(ends.count), let low = ends[0], let high = ends[ends.count - 1], low <= high,
            (0...65_535).contains(low), high <= 65_535
        else { throw failure(text, "invalid port or range") }
        try ConversionBudget.spend((high - low + 1) * 4 * ConversionBudget.stepBytes)
        return (low...high).map { "\($0)/\(name)" }
    }

    private static func failure(_ text: String, _ reason: String) -> DockerfileError {
        DockerfileError(.invalidInstruction, "invalid containerPort: \(text): \(reason)")
    }
}

/// Signals of STOPSIGNAL.
enum StopSignal {
    private static let names: Set<String> = [
        "ABRT", "ALRM", "BUS", "CHLD", "CLD", "CONT", "FPE", "HUP", "ILL", "INT", "IO", "IOT", "KILL", "PIPE", "POLL",
        "PROF", "PWR", "QUIT", "SEGV", "STKFLT", "STOP", "SYS", "TERM", "TRAP", "TSTP", "TTIN", "TTOU", "URG", "USR1",
        "USR2", "VTALRM", "WINCH", "XCPU", "XFSZ", "RTMIN", "RTMAX",
    ]

    /// Accepts a number, a name with or without SIG, `RTMIN+n` and `RTMAX-n`.
    static func isValid(_ text: String) -> Bool {
        if let number = Int(text) { return number != 0 }
        var name = text.uppercased()
        if name.hasPrefix("SIG") { name.removeFirst(3) }
        if name.hasPrefix("RTMIN+") { return Int(name.dropFirst(6)).map { (1...15).contains($0) } ?? false }
        if name.hasPrefix("RTMAX-") { return Int(name.dropFirst(6)).map { (1...14).contains($0) } ?? false }
        return names.contains(name)
    }
}
