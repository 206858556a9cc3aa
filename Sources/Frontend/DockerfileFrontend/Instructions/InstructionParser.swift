internal import GoFormats
internal import LLB
internal import OCI

/// Parses raw instructions.
///
/// The errors have no line number; the caller adds it.
struct InstructionParser {
    let escape: Unicode.Scalar

    static let names = [
        "ADD", "ARG", "CMD", "COPY", "ENTRYPOINT", "ENV", "EXPOSE", "FROM", "HEALTHCHECK", "LABEL", "MAINTAINER",
        "ONBUILD", "RUN", "SHELL", "STOPSIGNAL", "USER", "VOLUME", "WORKDIR",
    ]
    private static let namesWithFlags = ["ADD", "COPY", "FROM", "HEALTHCHECK", "RUN"]
    private static let networks: [String: Pb_NetMode] = ["default": .unset, "none": .none, "host": .host]

    func failure(_ message: String) -> DockerfileError { DockerfileError(.syntax, message) }

    func instruction(_ raw: RawInstruction) throws(DockerfileError) -> Instruction {
        Instruction(
            body: try body(raw), original: raw.original, keyword: raw.keyword, lines: raw.lines, comments: raw.comments)
    }

    private func body(_ raw: RawInstruction) throws(DockerfileError) -> Instruction.Body {
        if Self.names.contains(raw.name), !Self.namesWithFlags.contains(raw.name) {
            let removes: Bool = ["ENV", "LABEL", "VOLUME"].contains(raw.name)
            let flags = try InstructionFlags(raw.flags, allowed: removes ? ["unset": .boolean] : [:])
            if flags.boolean("unset") == true { return try unset(raw) }
        }
        switch raw.name {
        case "ARG": return .arg(try arguments(raw))
        case "ENV", "LABEL":
            let (pairs, isLegacy) = try self.pairs(raw)
            return raw.name == "ENV" ? .env(pairs, isLegacy: isLegacy) : .label(pairs, isLegacy: isLegacy)
        case "RUN": return .run(try run(raw))
        case "COPY", "ADD": return .copy(try copy(raw))
        case "WORKDIR": return .workdir(try oneArgument(raw))
        case "USER": return .user(try oneArgument(raw))
        case "STOPSIGNAL": return .stopSignal(try oneArgument(raw))
        case "MAINTAINER": return .maintainer(try oneArgument(raw))
        case "CMD": return .cmd(try command(raw.arguments))
        case "ENTRYPOINT": return .entrypoint(try command(raw.arguments))
        case "EXPOSE":
            let ports = Self.words(raw.arguments)
            guard !ports.isEmpty else { throw atLeastOne(raw) }
            return .expose(ports)
        case "VOLUME": return .volume(try volumes(raw))
        case "SHELL":
            guard case .strings(let words) = ExecForm.parse(raw.arguments) else {
                throw failure("SHELL requires the arguments to be in JSON form")
            }
            guard !words.isEmpty else { throw atLeastOne(raw) }
            return .shell(words)
        case "HEALTHCHECK": return .healthcheck(try healthcheck(raw))
        case "ONBUILD": return .onBuild(try onBuild(raw))
        default:
            throw failure(
                "unknown instruction: \(raw.keyword)"
                    + GoText.hint(for: raw.keyword, among: Self.names, ignoresCase: true))
        }
    }

    func stage(_ raw: RawInstruction) throws(DockerfileError) -> Stage {
        let flags = try InstructionFlags(raw.flags, allowed: ["platform": .text, "reset": .list])
        let words = Self.words(raw.arguments)
        guard words.count == 1 || (words.count == 3 && words[1].lowercased() == "as") else {
            throw failure("FROM requires either one or three arguments")
        }
        let name = words.count == 3 ? words[2].lowercased() : ""
        let letters = "abcdefghijklmnopqrstuvwxyz"
        guard name.utf8.prefix(1).allSatisfy(letters.utf8.contains),
            name.utf8.allSatisfy((letters + "0123456789-_.").utf8.contains)
        else {
            throw failure(
                "invalid name for build stage: \(GoText.quoted(words[2])), "
                    + "name can't start with a number or contain symbols")
        }
        return Stage(
            name: name, baseName: words[0], platform: flags.text("platform"), original: raw.original,
            fromKeyword: raw.keyword, lines: raw.lines, comments: raw.comments, resets: try resets(flags.list("reset")))
    }

    private func resets(_ lists: [String]) throws(DockerfileError) -> Set<ConfigField> {
        var fields: Set<ConfigField> = []
        for name in lists.flatMap({ $0.split(separator: ",", omittingEmptySubsequences: false) }).map(String.init) {
            guard let named = name == "all" ? ConfigField.allCases : ConfigField(rawValue: name).map({ [$0] }) else {
                let valid: String = ConfigField.allCases.map(\.rawValue).joined(separator: ", ")
                throw failure("invalid FROM --reset value: \(GoText.quoted(name)); use all, or some of \(valid)")
            }
            fields.formUnion(named)
        }
        return fields
    }

    private func unset(_ raw: RawInstruction) throws(DockerfileError) -> Instruction.Body {
        guard raw.name != "VOLUME" else { return .unset(.volume, try volumes(raw)) }
        let names: [String] = ShellWords.split(raw.arguments, escape: escape)
        guard !names.isEmpty else { throw failure("\(raw.name) --unset requires at least one argument") }
        if let pair = names.first(where: { $0.contains("=") }) {
            throw failure("\(raw.name) --unset does not accept values: \(pair)")
        }
        return .unset(raw.name == "ENV" ? .env : .label, names)
    }

    private func volumes(_ raw: RawInstruction) throws(DockerfileError) -> [String] {
        let volumes = try execForm(raw.arguments) ?? Self.words(raw.arguments)
        guard !volumes.isEmpty else { throw atLeastOne(raw) }
        guard !volumes.contains(where: \.trimmed.isEmpty) else {
            throw failure("VOLUME specified can not be an empty string")
        }
        return volumes.map { String($0.trimmed) }
    }

    private func atLeastOne(_ raw: RawInstruction) -> DockerfileError {
        failure("\(raw.name) requires at least one argument")
    }

    private func oneArgument(_ raw: RawInstruction) throws(DockerfileError) -> String {
        guard !raw.arguments.isEmpty else { throw failure("\(raw.name) requires exactly one argument") }
        return raw.arguments
    }

    private func arguments(_ raw: RawInstruction) throws(DockerfileError) -> [Instruction.Argument] {
        let words = ShellWords.split(raw.arguments, escape: escape)
        guard !words.isEmpty else { throw atLeastOne(raw) }
        return try words.map { (word) throws(DockerfileError) in
            let (name, value) = word.cut(at: "=")
            guard !name.isEmpty else { throw failure("ARG names can not be blank") }
            return Instruction.Argument(name: name, value: value)
        }
    }

    private func pairs(_ raw: RawInstruction) throws(DockerfileError) -> ([Instruction.Pair], Bool) {
        let words = ShellWords.split(raw.arguments, escape: escape)
        guard let first = words.first else { throw atLeastOne(raw) }
        guard first.contains("=") else {
            let key = raw.arguments.prefix { !$0.isWhitespace }
            let value = raw.arguments.dropFirst(key.count).trimmed
            guard !value.isEmpty else { throw failure("\(raw.name) must have two arguments") }
            return ([Instruction.Pair(key: String(key), value: String(value))], true)
        }
        let pairs = try words.map { (word) throws(DockerfileError) in
            guard case (let key, let value?) = word.cut(at: "=") else {
                throw failure(
                    "Syntax error - can't find = in \(GoText.quoted(word)). Must be of the form: name=value")
            }
            guard !key.isEmpty else { throw failure("\(raw.name) names can not be blank") }
            return Instruction.Pair(key: key, value: value)
        }
        return (pairs, false)
    }

    /// Parses a command: exec form if it is a JSON array of strings, otherwise shell form.
    func command(_ text: String) throws(DockerfileError) -> Instruction.CommandLine {
        if let words = try execForm(text) { return .init(words: words, isShellForm: false) }
        return .init(words: text.isEmpty ? [] : [text], isShellForm: true)
    }

    /// Returns the words of a JSON array of strings, or nil if the text is not an array.
    func execForm(_ text: String) throws(DockerfileError) -> [String]? {
        switch ExecForm.parse(text) {
        case .strings(let words): words
        case .otherElements: throw failure("when using JSON array syntax, arrays must be comprised of strings only")
        case .noArray: nil
        }
    }

    private func run(_ raw: RawInstruction) throws(DockerfileError) -> Instruction.Run {
        let flags = try InstructionFlags(
            raw.flags, allowed: ["mount": .list, "network": .text, "security": .text, "device": .list])
        let command = try command(raw.arguments)
        guard !command.words.isEmpty else { throw atLeastOne(raw) }
        let networkName = flags.text("network", default: "default")
        guard let network = Self.networks[networkName] else {
            throw failure("invalid network mode \(GoText.quoted(networkName))")
        }
        let security = flags.text("security", default: "sandbox")
        guard ["sandbox", "insecure"].contains(security) else {
            throw failure("security \(GoText.quoted(security)) is not valid")
        }
        // The other fields may contain variables, so they are parsed during conversion.
        for text in flags.list("mount") { _ = try RunMount.sourceName(in: text) }
        return Instruction.Run(
            command: command, heredocs: raw.heredocs, mountTexts: flags.list("mount"), network: network,
            security: security == "insecure" ? .insecure : .sandbox,
            devices: try flags.list("device").map { (text) throws(DockerfileError) in try device(text) })
    }

    /// Parses `vendor/class=device[,required]`.
    ///
    /// The device name itself contains an equals sign.
    private func device(_ text: String) throws(DockerfileError) -> Pb_CDIDevice {
        var device = Pb_CDIDevice()
        device.optional = true
        for field in try RunMount.fields(of: text) {
            let (name, value) = field.cut(at: "=")
            let key = name.lowercased()
            switch (key, value) {
            case ("required", _):
                guard let isRequired = GoBool.parse(value ?? "true") else {
                    throw failure("invalid value for \(key): \(value ?? "")")
                }
                device.optional = !isRequired
            case ("name", let value?):
                guard device.name.isEmpty else { throw failure("device name already set to \(device.name)") }
                device.name = value
            default:
                guard device.name.isEmpty else {
                    throw failure(
                        "unexpected key '\(key)' in '\(field)'" + GoText.hint(for: key, among: ["name", "required"]))
                }
                device.name = field
            }
        }
        guard !device.name.isEmpty else { throw failure("invalid device '\(text)': a name is required") }
        return device
    }

    private func onBuild(_ raw: RawInstruction) throws(DockerfileError) -> String {
        guard !raw.arguments.isEmpty else { throw atLeastOne(raw) }
        let trigger = raw.arguments.prefix { !$0.isWhitespace }.uppercased()
        if trigger == "ONBUILD" { throw failure("Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed") }
        if trigger == "MAINTAINER" || trigger == "FROM" {
            throw failure("\(trigger) isn't allowed as an ONBUILD trigger")
        }
        if ["RUN", "CMD", "ENTRYPOINT", "COPY", "ADD", "VOLUME", "SHELL"].contains(trigger) {
            // Report an invalid exec form now, and not when the trigger runs.
            _ = try execForm(
                RawInstruction(line: raw.arguments, lines: raw.lines, comments: [], escape: escape).arguments)
        }
        var expression = String(raw.original.dropFirst(raw.keyword.count).trimmed)
        for heredoc in raw.heredocs {
            expression += "\n" + heredoc.content + heredoc.name
        }
        return expression
    }

    /// Splits text at white space, ignoring quotes.
    static func words(_ text: String) -> [String] {
        text.split(whereSeparator: \.isWhitespace).map(String.init)
    }

    private static let copyFlags: KeyValuePairs<String, InstructionFlags.Kind> = [
        "chown": .text, "from": .text, "chmod": .text, "link": .boolean, "parents": .boolean, "exclude": .list,
    ]
    private static let addFlags: KeyValuePairs<String, InstructionFlags.Kind> = [
        "chown": .text, "chmod": .text, "link": .boolean, "keep-git-dir": .boolean, "checksum": .text,
        "unpack": .boolean, "exclude": .list,
    ]

    private func copy(_ raw: RawInstruction) throws(DockerfileError) -> Instruction.Copy {
        let isAdd = raw.name == "ADD"
        let flags = try InstructionFlags(raw.flags, allowed: isAdd ? Self.addFlags : Self.copyFlags)
        var copy = try sources(raw, isAdd: isAdd)
        copy.from = flags.text("from")
        copy.owner = flags.text("chown")
        copy.mode = flags.text("chmod")
        copy.isLinked = flags.boolean("link") ?? false
        copy.keepsParents = flags.boolean("parents") ?? false
        copy.excludes = flags.list("exclude")
        copy.checksum = flags.text("checksum")
        copy.keepsGitDirectory = flags.boolean("keep-git-dir")
        copy.unpacks = flags.boolean("unpack")
        return copy
    }

    private func sources(_ raw: RawInstruction, isAdd: Bool) throws(DockerfileError) -> Instruction.Copy {
        let words =
            try execForm(raw.arguments)
            ?? (raw.heredocs.isEmpty ? Self.words(raw.arguments) : Heredoc.words(in: raw.arguments))
        guard let destination = words.last else { throw failure("\(raw.name) requires at least one argument") }
        guard words.count > 1 else {
            throw failure(
                "\(raw.name) requires at least two arguments, but only one was provided. "
                    + "Destination could not be determined")
        }
        if Heredoc(word: destination) != nil, !raw.heredocs.isEmpty {
            throw failure("\(raw.name) cannot accept a heredoc as a destination")
        }
        var copy = Instruction.Copy(isAdd: isAdd, sources: [], contents: [], destination: destination)
        var pending = raw.heredocs[...]
        for word in words.dropLast() {
            if !raw.heredocs.isEmpty, Heredoc(word: word) != nil, let heredoc = pending.popFirst() {
                copy.contents.append(
                    Instruction.Content(name: heredoc.name, data: heredoc.text, expands: heredoc.expands))
            } else {
                copy.sources.append(word)
            }
        }
        return copy
    }

    /// The shortest health check interval that Docker Engine accepts, in nanoseconds.
    private static let intervalMin: Int64 = 1_000_000

    /// Zero values select the runtime's default and are omitted.
    private func healthcheck(_ raw: RawInstruction) throws(DockerfileError) -> ImageConfig.Healthcheck {
        let flags = try InstructionFlags(
            raw.flags,
            allowed: [
                "interval": .text, "timeout": .text, "start-period": .text, "start-interval": .text, "retries": .text,
            ])
        let kind = raw.arguments.prefix { !$0.isWhitespace }
        let rest = String(raw.arguments.dropFirst(kind.count).trimmed)
        switch kind.uppercased() {
        case "": throw failure("HEALTHCHECK requires at least one argument")
        case "NONE":
            guard rest.isEmpty else { throw failure("HEALTHCHECK NONE takes no arguments") }
            return ImageConfig.Healthcheck(test: ["NONE"])
        case "CMD":
            let command = try command(rest)
            guard !command.words.isEmpty else { throw failure("Missing command after HEALTHCHECK CMD") }
            var health = ImageConfig.Healthcheck(test: [command.isShellForm ? "CMD-SHELL" : "CMD"] + command.words)
            health.interval = try duration(flags, "interval")
            health.timeout = try duration(flags, "timeout")
            health.startPeriod = try duration(flags, "start-period")
            health.startInterval = try duration(flags, "start-interval")
            let retries = flags.text("retries")
            if !retries.isEmpty {
                guard let count = Int(retries), count >= 0 else {
                    throw failure("--retries must be a whole number and not negative (got \(retries))")
                }
                health.retries = count == 0 ? nil : count
            }
            return health
        default: throw failure("Unknown type \(GoText.quoted(kind.uppercased())) in HEALTHCHECK (try CMD)")
        }
    }

    private func duration(_ flags: InstructionFlags, _ name: String) throws(DockerfileError) -> Int64? {
        let text = flags.text(name)
        guard !text.isEmpty else { return nil }
        guard let value = GoDuration.nanoseconds(text) else { throw failure("invalid duration \(GoText.quoted(text))") }
        guard value >= 0, value == 0 || value >= Self.intervalMin else {
            throw failure("Interval \(GoText.quoted(name)) cannot be less than 1ms")
        }
        return value == 0 ? nil : value
    }
}
