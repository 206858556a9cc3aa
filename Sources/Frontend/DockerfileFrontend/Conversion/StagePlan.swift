internal import FoundationEssentials
internal import LLB
internal import OCI

/// The conversion state of a stage, or of an image or context that a step refers to.
struct StagePlan {
    /// An instruction with its resolved sources.
    struct Step {
        var instruction: Instruction
        /// One for COPY --from, one for each RUN --mount.
        var sources: [StepSource]
        /// Whether it is an ONBUILD trigger of the base.
        var isTrigger = false
    }

    /// The source of a step's files.
    enum StepSource: Hashable {
        case context
        case scratch
        case plan(Int)
    }

    /// The argument of FROM, expanded.
    var baseName: String
    var name: String
    /// The name in step names; `stage-N` for an unnamed stage.
    var displayName: String
    /// False for an image or context that only COPY --from or a mount refers to.
    var isStage: Bool
    var platform: Platform?
    /// The stage that this one builds on.
    var base: Int?
    var steps: [Step] = []
    var original: String
    var lines: LineRange
    var comments: [String] = []

    var image = ImageConfig(platform: .host)
    var baseConfig: [UInt8]?
    /// The ONBUILD triggers of the base image or stage.
    var triggers: [String] = []
    /// The fields of the base's config that the stage does not inherit.
    var resets: Set<ConfigField> = []

    var root: DefinitionBuilder.Edge?
    var variables: StageVariables
    var directory = "/"
    var isLoaded = false
    var isDispatched = false
    var ignoresCache = false

    /// The total number of numbered steps; `stepIndex` counts those converted so far.
    var stepCount = 0
    var stepIndex = 0
    /// Whether the current step is an ONBUILD trigger of the base.
    var isInTrigger = false
    var outline = StageOutline()
    /// The last CMD, ENTRYPOINT and HEALTHCHECK of the stage; only these take effect.
    var lastOccurrences: [String: LineRange] = [:]
    var hasWorkdir = false
    /// The local directory that replaces this plan.
    ///
    /// Its `followpaths` are set at the end.
    var localSource: DefinitionBuilder.Edge?

    /// Triggers that a stage built on this one runs first.
    var onBuildTriggers: [String] {
        steps.compactMap { if case .onBuild(let expression) = $0.instruction.body { expression } else { nil } }
    }

    /// Starts from scratch.
    mutating func beginEmpty(on platform: Platform) {
        isLoaded = true
        self.platform = platform
        image = ImageConfig(platform: platform)
    }

    /// Adopts the config of a base image and returns it without its triggers.
    ///
    /// Empty `bytes` stand for an image without a config.
    mutating func readConfig(_ bytes: [UInt8], platform: Platform) throws(DockerfileError) -> ImageConfig {
        isLoaded = true
        guard !bytes.isEmpty else {
            image = ImageConfig(platform: platform)
            return image
        }
        do { image = try JSONDecoder().decode(ImageConfig.self, from: Data(bytes)) } catch {
            throw DockerfileError(
                .imageNotResolved, "\(baseName): cannot read the image config: \(error)", lines: [lines])
        }
        image.created = nil
        baseConfig = bytes
        triggers = image.config.onBuild ?? []
        image.config.onBuild = nil
        return image
    }

    /// Inherits the state of the base stage.
    mutating func inherit(_ parent: StagePlan) {
        root = parent.root
        platform = parent.platform
        image = parent.image
        image.config.onBuild = nil
        baseConfig = parent.baseConfig
        variables = parent.variables
        directory = parent.directory
        hasWorkdir = parent.hasWorkdir
    }

    /// The shell that runs commands in shell form.
    var shell: [String] {
        if let shell = image.config.shell, !shell.isEmpty { return shell }
        return image.os == "windows" ? ["cmd", "/S", "/C"] : ["/bin/sh", "-c"]
    }

    /// Sets an environment variable in the image config, keeping its position if it exists.
    mutating func setImageVariable(_ pair: Instruction.Pair) {
        var variables = image.config.env ?? []
        let text = pair.key + "=" + pair.value
        if let position = variables.firstIndex(where: { $0.hasPrefix(pair.key + "=") || $0 == pair.key }) {
            variables[position] = text
        } else {
            variables.append(text)
        }
        image.config.env = variables
    }

    /// Counts a step and returns its name: `[name 2/5] text`.
    mutating func nextStepName(_ text: String, showsPlatform: Bool) -> String {
        guard stepCount > 0 else { return text }
        stepIndex += 1
        var prefix = ""
        if showsPlatform, let platform { prefix += platform.description + crossTarget(platform) + " " }
        if !displayName.isEmpty { prefix += displayName + " " }
        let number = String(stepIndex)
        let padding = String(repeating: " ", count: max(0, String(stepCount).count - number.count))
        return "[\(prefix)\(padding)\(number)/\(stepCount)] " + (isInTrigger ? "ONBUILD " : "") + text
    }

    /// Returns a suffix such as `->arm64` for a stage that cross-compiles.
    private func crossTarget(_ platform: Platform) -> String {
        guard let text = variables.environment["TARGETPLATFORM"], let target = Platform(text) else { return "" }
        if target.os != platform.os { return "->" + target.description }
        let variant = target.variant.map { "/" + $0 } ?? ""
        if target.architecture != platform.architecture { return "->" + target.architecture + variant }
        return target.variant == platform.variant ? "" : "->" + variant.dropFirst()
    }
}
