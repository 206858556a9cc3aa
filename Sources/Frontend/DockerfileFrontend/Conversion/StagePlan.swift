internal import FoundationEssentials
internal import LLB
internal import OCI

/// A stage, or an image or context that a step names, on its way to LLB.
struct StagePlan {
    /// An instruction and where its files come from.
    struct Step {
        var instruction: Instruction
        /// One for COPY --from, one for each RUN --mount.
        var sources: [StepSource]
        /// Whether it comes from an ONBUILD of the base.
        var isTrigger = false
    }

    /// Where a step's files come from.
    enum StepSource: Hashable {
        case context
        case scratch
        case plan(Int)
    }

    /// What follows FROM, expanded.
    var baseName: String
    var name: String
    /// Name in vertex names: `stage-N` for stages without one.
    var displayName: String
    /// False for what only a COPY --from or a mount names.
    var isStage: Bool
    var platform: Platform?
    /// The stage that this one builds on.
    var base: Int?
    var steps: [Step] = []
    var original: String
    var lines: LineRange
    var comments: [String] = []

    var image: ImageConfig
    var baseConfig: [UInt8]?
    /// Triggers of the base image or stage.
    var triggers: [String] = []

    var root: DefinitionBuilder.Edge?
    var variables: StageVariables
    var directory = "/"
    var user = ""
    var isLoaded = false
    var isDispatched = false
    var ignoresCache = false

    /// Numbered steps in all and so far.
    var stepCount = 0
    var stepIndex = 0
    /// Whether the step that is being converted comes from an ONBUILD of the base.
    var isInTrigger = false
    var outline = StageOutline()
    /// Where CMD, ENTRYPOINT and HEALTHCHECK last stood: only the last one counts.
    var lastOccurrences: [String: LineRange] = [:]
    var hasWorkdir = false
    /// The local directory that this stands for: its `followpaths` are set at the end.
    var localSource: DefinitionBuilder.Edge?

    init(
        baseName: String, name: String, displayName: String, isStage: Bool, original: String, lines: LineRange,
        escape: Unicode.Scalar
    ) {
        self.baseName = baseName
        self.name = name
        self.displayName = displayName
        self.isStage = isStage
        self.original = original
        self.lines = lines
        image = ImageConfig(platform: .host)
        variables = StageVariables(escape: escape)
    }

    /// Triggers that a stage built on this one runs first.
    var onBuildTriggers: [String] {
        steps.compactMap { if case .onBuild(let expression) = $0.instruction.body { expression } else { nil } }
    }

    /// Starts from an empty tree.
    mutating func beginEmpty(on platform: Platform) {
        isLoaded = true
        self.platform = platform
        image = ImageConfig(platform: platform)
    }

    /// Takes over the config of a base image; gives it without its triggers.
    ///
    /// Empty bytes are an image without config.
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

    /// Continues the stage that this one builds on.
    mutating func inherit(_ parent: StagePlan) {
        root = parent.root
        platform = parent.platform
        image = parent.image
        image.config.onBuild = nil
        baseConfig = parent.baseConfig
        variables = parent.variables
        directory = parent.directory
        user = parent.user
        hasWorkdir = parent.hasWorkdir
    }

    /// What runs the shell form of a command.
    var shell: [String] {
        if let shell = image.config.shell, !shell.isEmpty { return shell }
        return image.os == "windows" ? ["cmd", "/S", "/C"] : ["/bin/sh", "-c"]
    }

    /// Sets a variable of the image's containers, in its old place if it has one.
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

    /// Counts a step and gives its name: `[name 2/5] text`.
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

    /// `->arm64` for a stage that runs on one platform and builds for another.
    private func crossTarget(_ platform: Platform) -> String {
        guard let text = variables.environment["TARGETPLATFORM"], let target = Platform(text) else { return "" }
        if target.os != platform.os { return "->" + target.description }
        let variant = target.variant.map { "/" + $0 } ?? ""
        if target.architecture != platform.architecture { return "->" + target.architecture + variant }
        return target.variant == platform.variant ? "" : "->" + variant.dropFirst()
    }
}
