internal import FoundationEssentials
internal import GoFormats
internal import LLB
internal import OCI
internal import SwiftProtobuf

extension StageConversion {
    /// Adds the file op of COPY or ADD.
    mutating func convertCopy(_ written: Instruction.Copy, _ step: StagePlan.Step) throws(DockerfileError) {
        let instruction = step.instruction
        let copy = try expanded(written, instruction)
        let name = stage.variables.displayText(instruction.original)
        let title = stepName(name)
        var template = try copy.action(in: stage.directory)
        if !copy.owner.isEmpty { template.owner = owner(copy.owner) }
        // With a mode, the files are copied onto the stage, which has a user database.
        if copy.isLinked, copy.mode.isEmpty,
            [template.owner.user, template.owner.group].contains(where: { !$0.byName.name.isEmpty })
        {
            throw DockerfileError(
                .invalidInstruction,
                "--chown=\(copy.owner): user and group names can't be resolved when used with --link, "
                    + "use numeric uid[:gid] instead")
        }
        try copy.checkChecksum()

        let repeated = ([template.dest, copy.owner, copy.mode] + copy.excludes).reduce(0) { $0 + $1.utf8.count + 2 }
        try ConversionBudget.spend(repeated * (copy.sources.count + copy.contents.count))
        var steps: [FileAction] = []
        for source in copy.sources { steps.append(try fileAction(source, copy, template, step, title)) }
        for content in copy.contents {
            var action = template
            action.src = GoPath.rooted(content.name)
            let made = draft.builder.addInlineFile(action.src, mode: 0o644, text: content.data)
            steps.append(.copy(action, source: made))
        }

        let locations = draft.locations(instruction.lines)
        let metadata = Pb_OpMetadata.named(
            title, command: instruction.original, ignoresCache: stage.ignoresCache)
        if copy.isLinked, copy.mode.isEmpty, let root = stage.root {
            stage.root = link(steps, to: root, metadata, title.replacingLast(name, with: "LINK " + name), locations)
        } else {
            stage.root = draft.builder.addFile(steps, over: stage.root, metadata: metadata, locations: locations)
        }
        history(copy.historyText, makesLayer: true, isBuildKitStep: true)
    }

    /// Copies into an independent layer and merges it onto `root`, for `--link`.
    ///
    /// The merge op is named `name`.
    private mutating func link(
        _ steps: [FileAction], to root: DefinitionBuilder.Edge, _ metadata: Pb_OpMetadata, _ name: String,
        _ locations: [Pb_Location]
    ) -> DefinitionBuilder.Edge {
        var metadata = metadata
        // Derive the ID from the step, so that the same Dockerfile gives the same definition.
        metadata.progressGroup.id = "link:\(number):\(stage.stepIndex):" + target.description
        metadata.progressGroup.name = metadata.description_p["llb.customname"] ?? ""
        // A weak member is shown within the group, but only the merge op makes the group appear.
        metadata.progressGroup.weak = true
        let layer = draft.builder.addFile(steps, over: nil, metadata: metadata, locations: locations)
        let merge = Pb_MergeOp.with { $0.inputs = [.with { $0.input = 0 }, .with { $0.input = 1 }] }
        metadata.progressGroup.weak = false
        metadata.description_p["llb.customname"] = name
        return draft.builder.add(.merge(merge), inputs: [root, layer], metadata: metadata, locations: locations)
    }

    private mutating func expanded(
        _ written: Instruction.Copy, _ instruction: Instruction
    ) throws(DockerfileError) -> Instruction.Copy {
        var copy = written
        copy.sources = try written.sources.map { (text) throws(DockerfileError) in try expand(text, instruction) }
        copy.destination = try expand(written.destination, instruction)
        copy.owner = try expand(written.owner, instruction)
        copy.mode = try expand(written.mode, instruction)
        copy.checksum = try expand(written.checksum, instruction)
        for (position, content) in written.contents.enumerated() where content.expands {
            let outcome = try stage.variables.expandDocument(content.data)
            stage.variables.reportUndefined(outcome.unknown, instruction.lines, &draft.linter)
            copy.contents[position].data = outcome.text
        }
        return copy
    }

    private mutating func fileAction(
        _ source: String, _ copy: Instruction.Copy, _ template: Pb_FileActionCopy, _ step: StagePlan.Step,
        _ title: String
    ) throws(DockerfileError) -> FileAction {
        let instruction = step.instruction
        var action = template
        let repository = try AddSource.repository(source)
        if repository != nil || ContextLoader.isURL(source) {
            // A remote source is an op of its own.
            try ConversionBudget.spend(repeatedBytes(instruction) + title.utf8.count + instruction.original.utf8.count)
            let remote: Pb_SourceOp
            if var repository {
                repository.logsCommands = options.logsGitCommands
                remote = try copy.checked(repository).source(keepsGitDirectory: copy.keepsGitDirectory ?? false)
            } else {
                guard copy.isAdd else { throw DockerfileError(.invalidInstruction, "source can't be a URL for COPY") }
                remote = Pb_SourceOp(source, AddSource.attributes(ofDownload: source, checksum: copy.checksum))
                action.attemptUnpackDockerCompatibility = copy.unpacks ?? false
            }
            action.src = "/" + (remote.attrs["http.filename"] ?? "")
            let edge = draft.builder.addSource(
                remote.identifier, remote.attrs, name: title, command: instruction.original,
                locations: draft.locations(instruction.lines))
            return .copy(action, source: edge)
        }
        if copy.from.isEmpty { lintIgnored(GoPath.clean(source), copy, instruction.lines) }
        copy.complete(&action, for: source)
        let edge = try edge(
            of: step.sources.first ?? .context, reading: GoPath.rooted(source),
            failure: "cannot copy from stage \(GoText.quoted(copy.from)), it needs to be defined before current stage "
                + GoText.quoted(stage.displayName))
        return .copy(action, source: edge)
    }

    /// Warns about a source that the ignore file excludes from the context.
    private mutating func lintIgnored(_ path: String, _ copy: Instruction.Copy, _ lines: LineRange) {
        guard context.ignores(path) else { return }
        draft.linter.report(
            .copyIgnoredFile,
            "Attempting to \(copy.isAdd ? "Add" : "Copy") file \(GoText.quoted(path)) that is excluded by .dockerignore",
            lines)
    }
}
