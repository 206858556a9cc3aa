internal import FoundationEssentials
internal import LLB
internal import OCI

/// Resolves SOURCE_DATE_EPOCH, which is a number of seconds or the name of a source whose time is used.
struct SourceDateEpoch {
    static let argument = "SOURCE_DATE_EPOCH"
    /// The limit at which nanoseconds still fit 64 bits: the years 1677 to 2262.
    private static let secondsMax: Int64 = 9_223_372_036

    let file: ParsedDockerfile
    let loader: ContextLoader
    /// The main build context.
    let context: ContextSource
    let globals: GlobalArguments
    let target: Platform

    /// Returns seconds since 1970 from the build arguments, or else from the global ARG; nil if neither has a time.
    func seconds() async throws -> Int64? {
        guard let text = globals.provided[Self.argument] ?? globals.variables[Self.argument] else { return nil }
        var epoch = Int64(text)
        if epoch == nil, !text.isEmpty { epoch = try await time(ofSource: text) }
        if let epoch, !(-Self.secondsMax...Self.secondsMax).contains(epoch) {
            throw DockerfileError(
                .invalidAttribute,
                "invalid \(Self.argument): \(text) is more than \(Self.secondsMax) seconds from 1970")
        }
        return epoch
    }

    /// Returns the time of the context, a named context or a stage; nil if it has none, like a local directory.
    private func time(ofSource name: String) async throws -> Int64? {
        if name == "context" {
            return try await time(of: context, "[internal] resolve main build context metadata")
        }
        if let value = loader.options.context(named: name, target) {
            guard !value.hasPrefix("docker-image:"), !value.hasPrefix("oci-layout:") else { return nil }
            return try await time(
                of: try await loader.source(value, name: name),
                "[internal] resolve \(Self.argument) named context \(name)")
        }
        guard let stage = file.stages.first(where: { !$0.name.isEmpty && $0.name == name.lowercased() }) else {
            throw DockerfileError(.invalidAttribute, "invalid \(Self.argument): \(name)")
        }
        let source: Pb_SourceOp
        do { source = try download(of: stage) } catch { throw error.located(at: [stage.lines]) }
        return try await time(of: source, "[internal] resolve \(Self.argument) source stage \(stage.name)")
    }

    private func time(of context: ContextSource, _ label: String) async throws -> Int64? {
        switch context {
        case .local: return nil
        case .git(let reference): return try await time(of: reference.source(), label)
        case .archive(let url), .file(let url):
            return try await time(of: Pb_SourceOp(url, ["http.filename": ContextSource.fileName]), label)
        case .definition(let definition):
            let sources = try definition.def.compactMap { bytes -> Pb_SourceOp? in
                guard case .source(let source) = try DefinitionBuilder.decode([UInt8](bytes)).op else { return nil }
                return source
            }
            // A definition with several sources has no single time.
            return sources.count == 1 ? try await time(of: sources[0], label) : nil
        }
    }

    /// Returns the commit time or the server's modification time, or else the time of the newest file in an archive.
    private func time(of source: Pb_SourceOp, _ label: String) async throws -> Int64? {
        if source.identifier.hasPrefix("git://") {
            return try await loader.environment.modificationTime(of: source, logName: label)
        }
        guard ContextLoader.isURL(source.identifier) else { return nil }
        if let time = try await loader.environment.modificationTime(of: source, logName: label) { return time }
        guard let name = source.attrs["http.filename"], !name.isEmpty else { return nil }
        var builder = DefinitionBuilder()
        let file = builder.addSource(source.identifier, source.attrs, name: label)
        guard let start = try await loader.header(of: name, in: builder.definition(of: file)),
            ContextLoader.isArchive(start)
        else { return nil }
        let unpacked = builder.addUnpacked(name, of: file, name: label)
        let tree = try builder.definition(of: unpacked)
        // A compressed file that is not a tar archive is copied unchanged.
        guard try await loader.header(of: name, in: tree) != start else { return nil }
        return try await loader.environment.newestFileTime(in: tree)
    }

    /// Returns the file or repository that a stage downloads.
    ///
    /// The stage must do nothing else.
    private func download(of stage: Stage) throws(DockerfileError) -> Pb_SourceOp {
        var values = globals.variables
        values.remove([Self.argument])
        guard try globals.expand(stage.baseName, values).text == "scratch" else {
            throw DockerfileError(.invalidInstruction, "\(Self.argument) stage must use FROM scratch")
        }
        var found: Pb_SourceOp?
        for instruction in stage.instructions {
            switch instruction.body {
            case .arg(let arguments):
                for argument in arguments {
                    if let provided = globals.provided[argument.name] {
                        values.set(argument.name, provided)
                    } else if let value = argument.value {
                        values.set(argument.name, try globals.expand(value, values).text)
                    }
                }
            case .copy(let copy) where copy.isAdd:
                guard found == nil, copy.sources.count == 1, copy.contents.isEmpty else { throw Self.missingSingleAdd }
                found = try source(of: copy, values)
            default:
                throw DockerfileError(
                    .invalidInstruction,
                    "\(Self.argument) stage does not meet source-only requirements: unsupported "
                        + "\(instruction.keyword) instruction", lines: [instruction.lines])
            }
        }
        guard let found else { throw Self.missingSingleAdd }
        return found
    }

    private static var missingSingleAdd: DockerfileError {
        DockerfileError(.invalidInstruction, "\(argument) stage must contain exactly one remote ADD")
    }

    private func source(
        of copy: Instruction.Copy, _ values: EnvironmentList
    ) throws(DockerfileError) -> Pb_SourceOp {
        let text = try globals.expand(copy.sources[0], values).text
        var copy = copy
        copy.checksum = try globals.expand(copy.checksum, values).text
        if let repository = try AddSource.repository(text) {
            return try copy.checked(repository).source(keepsGitDirectory: copy.keepsGitDirectory ?? false)
        }
        guard ContextLoader.isURL(text) else {
            throw DockerfileError(
                .invalidInstruction, "\(Self.argument) stage source must be a single HTTP(S) or Git ADD")
        }
        return Pb_SourceOp(text, AddSource.attributes(ofDownload: text, checksum: copy.checksum))
    }
}
