internal import GoFormats
internal import LLB
internal import OCI

/// Converts a parsed Dockerfile to the LLB of one target platform.
///
/// First `prepare` resolves the images of the required stages. Then `StageConversion` converts the instructions,
/// without I/O.
struct PlatformConversion {
    private let file: ParsedDockerfile
    let options: DockerfileOptions
    let loader: ContextLoader
    private let loaded: ContextLoader.Loaded
    let target: Platform
    /// Whether the client set no platform, so that a base image may determine it.
    let isImplicitTarget: Bool

    /// Shared by all platforms of a build, so that a tag is resolved consistently.
    var images: ResolvedImages
    var draft: LLBDraft
    var stages: StageGraph
    private var globals: GlobalArguments
    private var contextEdge: DefinitionBuilder.Edge?

    init(
        file: ParsedDockerfile, loader: ContextLoader, loaded: ContextLoader.Loaded, target: Platform,
        isImplicitTarget: Bool, linter: Linter, images: ResolvedImages
    ) {
        self.file = file
        options = loader.options
        self.loader = loader
        self.loaded = loaded
        self.target = target
        self.isImplicitTarget = isImplicitTarget
        self.images = images
        draft = LLBDraft(of: loaded.dockerfile, linter)
        stages = StageGraph(escape: file.directives.escape, coversAllStages: linter.coversAllStages)
        globals = GlobalArguments(
            file, options, build: loader.environment.buildPlatforms.first ?? .host, target: target)
    }

    /// Finds the stages and their bases; returns the `SOURCE_DATE_EPOCH` for `convert`.
    mutating func prepare() async throws -> Int64? {
        contextEdge = try addContext()
        try globals.read(file, &draft.linter)
        let epoch = try await SourceDateEpoch(
            file: file, loader: loader, context: loaded.context, globals: globals, target: target
        ).seconds()
        globals.date(to: epoch)
        stages.ignoresTriggers = try globals.isTrue("BUILDKIT_DISABLE_ONBUILD")
        try stages.add(file.stages, FromResolver(globals: globals, options: options), &draft.linter)
        try stages.findTarget(options.target)
        try await loadBases()
        return epoch
    }

    mutating func convert(_ excludes: ContextLoader.Excludes, epoch: Int64?) throws -> FrontendOutput.PlatformResult {
        if let contextEdge, !excludes.patterns.isEmpty, loaded.context.isLocal {
            draft.builder.updateSource(contextEdge) { $0["local.excludepatterns"] = excludes.patterns.json.text }
        }
        let context: BuildContext = BuildContext(
            edge: contextEdge, isLocal: loaded.context.isLocal, excludes: excludes.patterns, failure: excludes.error)
        try convertStages(context, epoch)
        return try result(context, epoch)
    }

    /// Returns the parameters of the target and of the stages that it depends on.
    func outline() throws(DockerfileError) -> StageOutline {
        var result = StageOutline()
        for index in [stages.target] + (try stages.reachable().sorted().filter { $0 != stages.target }) {
            result.merge(stages.plans[index].outline, globals: globals.declared)
        }
        return result
    }

    private mutating func addContext() throws -> DefinitionBuilder.Edge? {
        var edge = try loaded.context.add(
            to: &draft.builder, name: "[internal] load build context", hint: "context", excludes: [],
            sessionID: loaded.context.isLocal ? loader.sessionID(for: "context") : loader.environment.sessionID)
        if !loaded.context.isLocal, let directory = options.attributes["contextsubdir"], !directory.isEmpty {
            var copy = Pb_FileActionCopy(from: GoPath.rooted(directory), to: "/")
            copy.dirCopyContents = true
            edge = draft.builder.addFile(
                [.copy(copy, source: edge)], over: nil, metadata: .named("[internal] load build context"))
        }
        return edge
    }

    private mutating func convertStages(_ context: BuildContext, _ epoch: Int64?) throws(DockerfileError) {
        let needed = try stages.reachable()
        var conversion = StageConversion(
            options: options, globals: globals, target: target, epoch: epoch, context: context, stages: stages,
            draft: draft, stage: stages.plans[stages.target], number: stages.target)
        defer {
            stages = conversion.stages
            draft = conversion.draft
        }
        for index in 0..<stages.stageCount where needed.contains(index) { try conversion.convert(index) }
        conversion.followUsedPaths()
    }

    private func result(_ context: BuildContext, _ epoch: Int64?) throws -> FrontendOutput.PlatformResult {
        let plan = stages.plans[stages.target]
        var image = plan.image
        if !options.labels.isEmpty { image.config.labels = (image.config.labels ?? [:]).merging(options.labels) { $1 } }
        if !isImplicitTarget {
            // With the same OS and architecture, keep the image's values for what the request does not specify.
            let isSame = (image.os, image.architecture) == (target.os, target.architecture)
            image.os = target.os
            image.architecture = target.architecture
            if target.variant != nil || !isSame { image.variant = target.variant }
            if target.osVersion != nil || !isSame { image.osVersion = target.osVersion }
            if target.osFeatures != nil { image.osFeatures = target.osFeatures }
        }
        // Normalize the variant: arm64 implies v8.
        image.variant = image.architecture.isEmpty ? image.variant : image.platform.variant
        image.rootfs = ImageConfig.RootFilesystem(diffIDs: image.rootfs.diffIDs)
        var platform = isImplicitTarget ? plan.platform ?? target : target
        let id = platform.description
        // Windows images depend on their OS version, so take it from the base image.
        if platform.os == "windows", platform.osVersion == nil { platform.osVersion = image.osVersion }
        return FrontendOutput.PlatformResult(
            id: id, platform: platform, definition: try draft.builder.definition(of: plan.root),
            config: try image.encoded(), baseConfig: plan.baseConfig, epoch: epoch,
            scanTargets: try ScanTargets(of: stages, globals, context: context, in: draft.builder))
    }
}

extension FrontendOutput {
    /// Sets BuildKit's result metadata from the results.
    mutating func describeResults() {
        for result in results {
            let suffix = isMultiPlatform ? "/" + result.id : ""
            metadata["containerimage.config" + suffix] = result.config
            if let base = result.baseConfig { metadata["containerimage.base.config" + suffix] = base }
            if let epoch = result.epoch { metadata["source.date.epoch" + suffix] = Array(String(epoch).utf8) }
        }
        let platforms = results.map { result in
            var platform = result.platform
            platform.osFeatures = nil
            return JSONValue(["ID": result.id, "Platform": platform])
        }
        metadata["refs.platforms"] = JSONValue(["Platforms": platforms]).compact
    }
}
