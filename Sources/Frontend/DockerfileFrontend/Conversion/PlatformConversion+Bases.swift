internal import LLB
internal import OCI

// Resolves the bases of stages: images, and the named contexts that replace images or stages.
extension PlatformConversion {
    /// The maximum number of times that source policies may replace one context.
    private static let replacementsMax = 10

    /// Loads the bases of all stages that the target needs, and inserts their ONBUILD triggers.
    mutating func loadBases() async throws {
        // A base can add triggers, which can refer to more images.
        while true {
            let pending = try stages.reachable().sorted().filter { !stages.plans[$0].isLoaded }
            guard !pending.isEmpty else { break }
            try await load(pending)
            for index in try stages.reachable().sorted() where index < stages.stageCount {
                try stages.expandTriggers(index)
            }
        }
    }

    /// Loads the pending plans, resolving their images concurrently.
    private mutating func load(_ pending: [Int]) async throws {
        var wanted: [(index: Int, request: ResolvedImages.Request)] = []
        var unknown: [ResolvedImages.Request] = []
        for index in pending {
            if try await loadNamedContext(index) { continue }
            let plan = stages.plans[index]
            if let base = plan.base {
                stages.plans[index].isLoaded = true
                stages.plans[index].triggers = stages.plans[base].onBuildTriggers
            } else if plan.baseName == "scratch" {
                stages.plans[index].beginEmpty(on: plan.platform ?? target)
                stages.plans[index].image.config.workingDir = "/"
            } else {
                let request = try request(plan)
                wanted.append((index, request))
                if images[request] == nil { unknown.append(request) }
            }
        }
        do {
            try await images.resolve(unknown, resolveMode: options.resolveMode, loader.environment)
        } catch let error as SourceReplacedError {
            let lines = unknown.first { $0.reference.description == error.image }?.lines
            throw DockerfileError(.imageNotResolved, "\(error)", lines: lines.map { [$0] } ?? [])
        }
        for (index, request) in wanted { try useImage(request, for: index, label: nil) }
    }

    private func request(_ plan: StagePlan) throws(DockerfileError) -> ResolvedImages.Request {
        let reference: Reference
        do { reference = try Reference(parsing: plan.baseName) } catch {
            throw DockerfileError(
                .invalidInstruction, "failed to parse stage name \(GoText.quoted(plan.baseName)): \(error)",
                lines: [plan.lines])
        }
        let platform = plan.platform ?? target
        let prefix = options.isMultiPlatform ? "[\(platform) internal]" : "[internal]"
        let first = stages.plans.first { $0.baseName == plan.baseName } ?? plan
        return ResolvedImages.Request(
            reference: reference, platform: platform, logName: "\(prefix) load metadata for \(reference)",
            written: plan.baseName, lines: first.lines)
    }

    /// Makes an image the root of a plan.
    private mutating func useImage(
        _ request: ResolvedImages.Request, for index: Int, label: String?
    ) throws(DockerfileError) {
        guard let resolved = images[request] else { return }
        let (reference, platform) = (request.reference, request.platform)
        var pinned = resolved.reference
        pinned.digest = resolved.digest
        let image = try stages.plans[index].readConfig(resolved.config, platform: platform)
        let isOpen = isImplicitTarget && stages.plans[index].platform == nil
        stages.plans[index].platform = isOpen ? choose(image, platform) : platform
        let isEmpty =
            !resolved.config.isEmpty && image.rootfs.diffIDs.isEmpty
            && !(image.history ?? []).contains { $0.emptyLayer != true }
        guard !isEmpty else { return }
        if label == nil { lintPlatform(index, image) }
        // Expand the triggers first, because the step name includes the total number of steps.
        if stages.plans[index].isStage { try stages.expandTriggers(index) }
        let attributes = options.resolveMode == "default" ? [:] : ["image.resolvemode": options.resolveMode]
        let name =
            label.map { "\($0) \(pinned)" }
            ?? stages.plans[index].nextStepName("FROM \(pinned)", showsPlatform: options.isMultiPlatform)
        let plan = stages.plans[index]
        stages.plans[index].root = draft.builder.addSource(
            "docker-image://\(pinned)", attributes, name: name, platform: plan.platform,
            command: plan.isStage ? plan.original : "FROM \(reference)", locations: draft.locations(plan.lines))
    }

    /// Warns if a base image does not match the requested platform.
    private mutating func lintPlatform(_ index: Int, _ image: ImageConfig) {
        let plan = stages.plans[index]
        guard let wanted = plan.platform, (image.os, image.architecture) != (wanted.os, wanted.architecture) else {
            return
        }
        draft.linter.report(
            .invalidBaseImagePlatform,
            "Base image \(plan.baseName) was pulled with platform \(GoText.quoted(image.platform.description)), expected "
                + "\(GoText.quoted(wanted.description)) for current build",
            plan.lines, comments: plan.comments)
    }

    /// Returns the image's platform if the cluster supports it, and otherwise `wanted`.
    private func choose(_ image: ImageConfig, _ wanted: Platform) -> Platform {
        guard !image.architecture.isEmpty else { return wanted }
        return loader.environment.buildPlatforms.contains(image.platform) ? image.platform : wanted
    }

    /// Replaces a stage, or the image that a stage or step refers to, with a named context.
    ///
    /// Returns false if there is none.
    private mutating func loadNamedContext(_ index: Int) async throws -> Bool {
        let plan = stages.plans[index]
        let platform = plan.platform ?? target
        if plan.isStage, !plan.name.isEmpty, let value = options.context(named: plan.name, platform) {
            stages.plans[index].base = nil
            stages.plans[index].steps = []
            try await use(value, name: plan.name, platform, for: index)
            return true
        }
        guard plan.base == nil, plan.baseName != "scratch", let value = options.context(named: plan.baseName, platform)
        else {
            return false
        }
        try await use(value, name: plan.baseName, platform, for: index)
        return true
    }

    private mutating func use(
        _ value: String, name: String, _ platform: Platform, for index: Int, replacements: Int = 0
    ) async throws {
        let short = name.replacingLast(":latest", with: "")
        let displayText = options.isMultiPlatform ? "\(short) \(platform)" : short
        let label = "[context \(displayText)]"
        stages.plans[index].isLoaded = true
        // The `//` after the colon is optional.
        if let text = value.cutPrefix("docker-image:")?.withoutSlashes {
            guard text != "scratch", !text.isEmpty else {
                return stages.plans[index].beginEmpty(on: platform)
            }
            let reference = try Reference(parsing: text)
            let request = ResolvedImages.Request(
                reference: reference, platform: platform, logName: "\(label) load metadata for \(reference)",
                written: text, lines: stages.plans[index].lines)
            do {
                try await images.resolve([request], resolveMode: options.resolveMode, loader.environment)
            } catch let error as SourceReplacedError {
                guard replacements < Self.replacementsMax else {
                    throw DockerfileError(
                        .invalidAttribute,
                        "context recursion limit exceeded; this may indicate a cycle in the provided source policies: "
                            + value)
                }
                return try await use(error.context, name: name, platform, for: index, replacements: replacements + 1)
            }
            try useImage(request, for: index, label: label)
        } else if let text = value.cutPrefix("oci-layout:")?.withoutSlashes {
            try await useLayout(text, name: name, platform, label, for: index)
        } else {
            try await useContext(value, name: name, displayText: displayText, platform, for: index)
        }
    }

    private mutating func useLayout(
        _ text: String, name: String, _ platform: Platform, _ label: String, for index: Int
    ) async throws {
        let (store, digest) = try NamedContext.layout(text)
        let (resolved, config) = try await loader.environment.resolveOCILayout(
            store: store, digest: digest, platform: platform, logName: "\(label) load metadata for \(text)")
        _ = try stages.plans[index].readConfig(config, platform: platform)
        stages.plans[index].platform = platform
        var attributes = ["oci.store": store]
        if !loader.environment.sessionID.isEmpty { attributes["oci.session"] = loader.environment.sessionID }
        // Store and digest identify the image. The name is only displayed, and the store's name may be random.
        let displayText = (try? Reference(parsing: name))?.name ?? store
        stages.plans[index].root = draft.builder.addSource(
            "oci-layout://\(displayText)@\(resolved)", attributes, name: "\(label) OCI load from client",
            platform: platform, locations: draft.locations(stages.plans[index].lines))
    }

    private mutating func useContext(
        _ value: String, name: String, displayText: String, _ platform: Platform, for index: Int
    ) async throws {
        let source = try await loader.source(value, name: name)
        stages.plans[index].beginEmpty(on: platform)
        var excludes: [String] = []
        var session = loader.environment.sessionID
        if case .local(let directory) = source {
            session = loader.sessionID(for: directory)
            excludes = try await loader.readIgnoreFile(
                local: directory, label: "[context \(displayText)] load .dockerignore", hint: "context:" + displayText)
        }
        let edge = try source.add(
            to: &draft.builder, name: "[context \(displayText)] load from client",
            hint: options.attributes["sharedkey:localdir:" + name] ?? "context:" + displayText, excludes: excludes,
            sessionID: session)
        stages.plans[index].root = edge
        if source.isLocal { stages.plans[index].localSource = edge }
        if let key = value.cutPrefix("input:") {
            let config = try NamedContext.config(ofInput: key, for: platform, in: options.attributes)
            if !config.isEmpty { _ = try stages.plans[index].readConfig(config, platform: platform) }
        }
    }
}

extension String {
    fileprivate var withoutSlashes: String { cutPrefix("//") ?? self }
}
