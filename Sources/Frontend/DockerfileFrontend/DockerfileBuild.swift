package import LLB
internal import OCI

/// The built-in frontend `dockerfile.v0`, which converts a build's attributes to LLB and image configs.
package struct DockerfileBuild {
    /// The supported release of `docker/dockerfile`, as reported to clients and in provenance.
    package static let version: String = FrontendRelease.current.name
    /// The repositories of Docker's own frontend images, which have the same releases under the same tags.
    package static let repositories = ["docker.io/docker/dockerfile", "docker.io/docker/dockerfile-upstream"]

    private var loader: ContextLoader
    private let loaded: ContextLoader.Loaded
    /// Nil if the build names no frontend image.
    private var selected: SelectedFrontend?

    private var options: DockerfileOptions { loader.options }

    /// Creates an LLB definition for each requested platform, without running any step.
    ///
    /// - Parameters:
    ///   - attributes: `FrontendAttrs` of the request.
    ///   - environment: Reads files and resolves images.
    ///   - inputs: The definitions that `input:NAME` contexts refer to.
    ///   - image: The frontend image that the client has requested, if any.
    /// - Returns: One unevaluated definition per platform.
    /// - Throws: `DockerfileError` for errors that the user can fix, or if a frontend image has to run instead;
    ///   otherwise what `environment` throws.
    package static func run(
        attributes: [String: String], environment: any FrontendEnvironment, inputs: [String: Pb_Definition],
        image: String? = nil
    ) async throws -> FrontendOutput {
        var selected: SelectedFrontend?
        if let image {
            selected = try await SelectedFrontend(
                image, line: nil, at: [], attributes: attributes, environment: environment)
        }
        var build: DockerfileBuild
        do {
            let options = try DockerfileOptions(attributes)
            let loader = ContextLoader(options: options, environment: environment, inputs: inputs)
            build = DockerfileBuild(loader: loader, loaded: try await loader.load(), selected: selected)
        } catch let error as DockerfileError {
            throw selected?.fallback(after: error) ?? error
        }
        return try await build.run()
    }

    /// Validates the attributes of a request without its Dockerfile.
    ///
    /// Returns the error message, if any.
    package static func problem(in attributes: [String: String]) -> String? {
        do throws(DockerfileError) { _ = try DockerfileOptions(attributes) } catch { return error.message }
        return nil
    }

    private mutating func run() async throws -> FrontendOutput {
        do {
            try await rejectPolicy(beside: loaded.dockerfile)
            // Check this first: another frontend may support subrequests and capabilities that this one lacks.
            try await followSyntax()
            loader.options.release = selected?.release ?? .current
            try DockerfileOptions.checkCapabilities(options.attributes, includingForwarded: true)
            let request = try Subrequest.of(options)
            return request == .describe ? try Subrequest.description() : try await answer(request)
        } catch var error as DockerfileError {
            error.source = loaded.dockerfile
            error = selected?.fallback(after: error) ?? error
            // A frontend image would build as if the rules that it cannot read were not there.
            if case .frontendImage = error.code, let ignore = try await loader.excludes(of: loaded).error,
                ignore.code == .unreadableFile
            {
                throw ignore
            }
            throw error
        }
    }

    private func answer(_ request: Subrequest?) async throws -> FrontendOutput {
        guard request != .targets else {
            return try Subrequest.targets(try ParsedDockerfile(loaded.dockerfile.text()), loaded.dockerfile)
        }
        // A check covers all stages unless a target is set.
        let isCheck = request == .lint
        var linter = try linter(coversAllStages: isCheck && options.target.isEmpty)
        do {
            let (output, last) = try await convert(request == nil ? options.platforms : [], &linter)
            var answer: FrontendOutput
            switch request {
            case .outline:
                let target = last.stages.plans[last.stages.target]
                answer = try Subrequest.outline(
                    try last.outline(), of: target.name, comments: target.comments, loaded.dockerfile)
            case .convertLLB: answer = try Subrequest.graph(output.results[0].definition)
            case .lint: return try Subrequest.lint(linter.violations, failure: nil, source: loaded.dockerfile)
            default: return output
            }
            answer.warnings = output.warnings
            return answer
        } catch var error as DockerfileError {
            if isCheck, selected?.fallback(after: error) == nil {
                return try Subrequest.lint(linter.violations, failure: error, source: loaded.dockerfile)
            }
            error.warnings = linter.violations.map { warning($0) }
            throw error
        }
    }

    /// Throws if the context has a Rego policy that the client can neither evaluate nor detect, as in a Git context.
    private func rejectPolicy(beside source: DockerfileSource) async throws {
        let name = source.filename + ".rego"
        guard options.attributes["peerbuild.refuse-policy"] != nil,
            try await loader.environment.readFile(name, in: source.definition) != nil
        else { return }
        throw DockerfileError(
            .invalidAttribute,
            "the context has the build policy \(name), which `peerbuild build` cannot evaluate; build with "
                + "`docker buildx build`, or skip the policy with --policy disabled=true")
    }

    /// Selects the frontend that `BUILDKIT_SYNTAX` or the syntax directive names.
    private mutating func followSyntax() async throws {
        // `cmdline` means that this frontend was selected explicitly.
        guard options.attributes["cmdline"] == nil else { return }
        let given = options.buildArguments["BUILDKIT_SYNTAX"]
        let written = given == nil ? SyntaxDirective(in: try loaded.dockerfile.text()) : nil
        guard let line = given ?? written?.value else { return }
        let lines = written.map { [LineRange($0.line, $0.line)] } ?? []
        guard let image = line.split(separator: " ").first else {
            throw DockerfileError(
                .invalidAttribute,
                "\(given == nil ? "syntax" : "BUILDKIT_SYNTAX") is empty; name an image or remove it",
                lines: lines)
        }
        selected = try await SelectedFrontend(
            String(image), line: line, at: lines, attributes: options.attributes, environment: loader.environment)
    }

    private func linter(coversAllStages: Bool) throws(DockerfileError) -> Linter {
        let given = options.buildArguments["BUILDKIT_DOCKERFILE_CHECK"]
        let written = try LineReader.directives(loaded.dockerfile.text())
        do throws(DockerfileError) {
            var linter = Linter(try LintConfiguration(given ?? written.check ?? ""), coversAllStages: coversAllStages)
            linter.release = options.release
            return linter
        } catch {
            let line = given == nil ? written.lines["check"] : nil
            throw error.located(at: line.map { [LineRange($0, $0)] } ?? [])
        }
    }

    /// Converts the Dockerfile for each platform.
    ///
    /// `linter` keeps its violations even if this throws.
    private func convert(
        _ wanted: [Platform], _ linter: inout Linter
    ) async throws -> (output: FrontendOutput, last: PlatformConversion) {
        let (loader, loaded): (ContextLoader, ContextLoader.Loaded) = (self.loader, self.loaded)
        let read = try LineReader(loaded.dockerfile.text())
        let file = try ParsedDockerfile(read, &linter)
        let platforms = wanted.isEmpty ? [loader.environment.buildPlatforms.first ?? .host] : wanted
        var output = FrontendOutput(results: [], isMultiPlatform: options.isMultiPlatform, metadata: [:], warnings: [])
        var conversion = PlatformConversion(
            file: file, loader: loader, loaded: loaded, target: platforms[0],
            isImplicitTarget: wanted.isEmpty, linter: linter, images: ResolvedImages())
        defer { linter = conversion.draft.linter }
        // The client answers while the registries do.
        async let reading: ContextLoader.Excludes = loader.excludes(of: loaded)
        let epoch: Int64? = try await conversion.prepare()
        let excludes: ContextLoader.Excludes = try await reading
        output.results.append(try conversion.convert(excludes, epoch: epoch))
        for platform in platforms.dropFirst() {
            var silent = conversion.draft.linter
            silent.isSilent = true
            var other = PlatformConversion(
                file: file, loader: loader, loaded: loaded, target: platform,
                isImplicitTarget: false, linter: silent, images: conversion.images)
            let epoch: Int64? = try await other.prepare()
            output.results.append(try other.convert(excludes, epoch: epoch))
            conversion.images = other.images
        }
        output.describeResults()
        output.warnings = conversion.draft.linter.violations.map { warning($0) }
        output.warnings += unknownNoCacheStages(of: file).map { name in
            FrontendWarning(
                vertex: loaded.vertex,
                short: "--no-cache-filter \(name): \(loaded.dockerfile.filename) has no such stage",
                detail: "The filter has no effect. `--call targets` lists the stages.", url: "",
                source: loaded.dockerfile, lines: [])
        }
        try conversion.draft.linter.check()
        return (output, conversion)
    }

    private func unknownNoCacheStages(of file: ParsedDockerfile) -> [String] {
        let names = file.stages.enumerated().map { $1.name.isEmpty ? "stage-\($0)" : $1.name.lowercased() }
        return (options.noCacheStages ?? []).filter { !names.contains($0.lowercased()) }
    }

    private func warning(_ violation: Linter.Violation) -> FrontendWarning {
        let line = violation.lines.start
        return FrontendWarning(
            vertex: loaded.vertex, short: "\(violation.rule.rawValue): \(violation.message) (line \(line))",
            detail: violation.rule.detail, url: violation.rule.url, source: loaded.dockerfile, lines: [violation.lines])
    }
}
