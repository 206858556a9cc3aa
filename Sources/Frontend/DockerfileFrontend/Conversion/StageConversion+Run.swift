internal import FoundationEssentials
internal import GoFormats
internal import LLB
internal import OCI
internal import SwiftProtobuf

extension StageConversion {
    /// Adds the exec op of RUN.
    mutating func convertRun(_ run: Instruction.Run, _ step: StagePlan.Step) throws(DockerfileError) {
        let instruction = step.instruction
        guard run.devices.isEmpty || options.release.hasDevices else {
            throw DockerfileError(
                .invalidInstruction,
                "device feature is only supported in Dockerfile frontend 1.14.0-labs or later; "
                    + "add -labs to the tag of the frontend")
        }
        // A command may read anything.
        stages.use("/", of: number)
        var execOp = ExecOpBuilder()
        var words = run.command.words
        var title = instruction.original
        if !run.heredocs.isEmpty { (words, title) = try inlined(run, instruction, &execOp) }
        if run.command.isShellForm { words = stage.shell + [words.joined(separator: " ")] }

        var mounts: [RunMount] = []
        for text in run.mountTexts { mounts.append(try mount(text, instruction)) }
        try ConversionBudget.spend(mounts.count * (stage.directory.utf8.count + options.cacheNamespace.utf8.count))
        for (mount, source) in zip(mounts, step.sources) {
            stage.outline.record(mount, instruction.lines)
            try add(mount, source, &execOp)
        }
        if options.shmBytes > 0 {
            var sharedMemory = Pb_Mount(.tmpfs, at: "/dev/shm")
            sharedMemory.tmpfsOpt.size = options.shmBytes
            execOp.addMount(sharedMemory)
        }
        execOp.op.meta.args = words
        execOp.op.meta.cwd = stage.directory
        execOp.op.meta.user = stage.image.config.user ?? ""
        execOp.set(run, options)
        // Each step repeats the shell and the build's options. Its environment is counted already.
        let encoded: [UInt8]? = try? execOp.op.meta.serializedBytes()
        let cpusets = options.resources.map { $0.cpusetCpus.utf8.count + $0.cpusetMems.utf8.count }
        try ConversionBudget.spend((encoded?.count ?? 0) + (cpusets ?? 0))
        execOp.op.meta.env = stage.variables.environment.texts
        let secrets = mounts.compactMap { $0.kind == .secret ? $0.env : nil }
        let name = stepName(stage.variables.displayText(title, asShell: true, masking: secrets))
        var metadata = Pb_OpMetadata.named(
            name, command: instruction.original, ignoresCache: stage.ignoresCache)
        if let resources = options.resources { metadata.linuxResources = resources }
        stage.root = execOp.add(
            to: &draft.builder, root: stage.root, platform: stage.platform ?? target, metadata: metadata,
            locations: draft.locations(instruction.lines))
        let text = (stage.variables.argumentTexts + words).joined(separator: " ")
        history("RUN " + text, makesLayer: true, isBuildKitStep: true)
    }

    /// Returns the command and the display name of a RUN with heredocs.
    private mutating func inlined(
        _ run: Instruction.Run, _ instruction: Instruction, _ execOp: inout ExecOpBuilder
    ) throws(DockerfileError) -> ([String], String) {
        guard run.command.isShellForm, let line = run.command.words.first, let first = run.heredocs.first else {
            throw DockerfileError(
                .invalidInstruction, "parsing produced an invalid run command: \(GoText.listed(run.command.words))")
        }
        guard Heredoc(word: line) != nil else {
            // The shell interprets the heredocs itself.
            return ([line + run.heredocs.map { "\n" + $0.content + $0.name }.joined()], instruction.original)
        }
        let title = instruction.original + " (" + Self.summary(first.content) + ")"
        guard stage.image.os != "windows", first.text.hasPrefix("#!") else { return ([first.text], title) }
        let directory = "/dev/pipes/"
        let script = draft.builder.addInlineFile("/" + first.name, mode: 0o755, text: first.text)
        var mount = Pb_Mount(.bind, at: directory, isReadOnly: true)
        mount.selector = "/"
        execOp.addMount(mount, from: script)
        return ([directory + first.name], title)
    }

    private static func summary(_ text: String) -> String {
        let lines = text.trimmed.split(whereSeparator: \.isNewline)
        return String(lines.first ?? "") + (lines.count > 1 ? "..." : "")
    }

    private mutating func mount(_ text: String, _ instruction: Instruction) throws(DockerfileError) -> RunMount {
        // Expand each value separately, after the fields are split at commas.
        let variables = stage.variables
        var unknown: [String] = []
        let mount = try RunMount(text) { (value) throws(DockerfileError) in
            let outcome = try variables.expand(value)
            unknown += outcome.unknown
            return outcome.text
        }
        variables.reportUndefined(unknown, instruction.lines, &draft.linter)
        return mount
    }

    private mutating func add(
        _ mount: RunMount, _ source: StagePlan.StepSource, _ execOp: inout ExecOpBuilder
    ) throws(DockerfileError) {
        switch mount.kind {
        case .secret: return execOp.addSecret(mount)
        case .ssh: return execOp.addSSHAgent(mount)
        default: break
        }
        // An empty target resolves to the working directory.
        let isAbsolute = GoPath.isAbsolute(mount.target)
        let target = isAbsolute ? mount.target : GoPath.resolve(mount.target, in: stage.directory)
        guard target != "/" else {
            throw DockerfileError(.invalidInstruction, "invalid mount target \(GoText.quoted(target))")
        }
        var message = Pb_Mount(.bind, at: target, isReadOnly: mount.isReadOnly)
        if mount.kind == .tmpfs {
            message.mountType = .tmpfs
            message.tmpfsOpt.size = mount.size
            return execOp.addMount(message)
        }
        if mount.kind == .cache {
            message.mountType = .cache
            message.cacheOpt.id = options.cacheNamespace + "/" + (mount.id.nonEmpty ?? GoPath.clean(mount.target))
            message.cacheOpt.sharing = mount.sharing ?? .shared
        }
        let path = GoPath.rooted(mount.source)
        var input: DefinitionBuilder.Edge?
        if mount.kind == .bind || !mount.from.isEmpty {
            input = try edge(
                of: source, reading: path,
                failure: "cannot mount from stage \(GoText.quoted(mount.from)) to \(GoText.quoted(mount.target)), "
                    + "stage needs to be defined before current command")
        }
        if path != "/" {
            message.selector = path
        } else if mount.uid != nil || mount.gid != nil || mount.mode != nil {
            var directory = Pb_FileActionMkDir()
            directory.path = "/cache"
            directory.mode = Int32(mount.mode ?? 0o755)
            directory.timestamp = -1
            directory.owner.user.byID = mount.uid ?? 0
            directory.owner.group.byID = mount.gid ?? 0
            input = draft.builder.addFile(
                [.makeDirectory(directory)], over: input,
                metadata: .named("[internal] setting cache mount permissions"))
            message.selector = "/cache"
        }
        execOp.addMount(message, from: input)
    }
}
