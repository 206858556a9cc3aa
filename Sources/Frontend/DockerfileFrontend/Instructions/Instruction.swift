internal import LLB
internal import OCI

/// One parsed Dockerfile instruction, before variable expansion.
struct Instruction: Hashable, Sendable {
    var body: Body
    /// The line as written, continuation lines joined.
    var original: String
    var keyword: String
    var lines: LineRange
    var comments: [String] = []

    enum Body: Hashable, Sendable {
        case arg([Argument])
        case env([Pair], isLegacy: Bool)
        case label([Pair], isLegacy: Bool)
        case run(Run)
        case copy(Copy)
        case workdir(String)
        case user(String)
        case cmd(CommandLine)
        case entrypoint(CommandLine)
        case expose([String])
        case volume([String])
        case stopSignal(String)
        case healthcheck(ImageConfig.Healthcheck)
        case shell([String])
        case onBuild(String)
        case maintainer(String)
        /// ENV, LABEL or VOLUME with `--unset`.
        case unset(ConfigField, [String])
    }

    /// `name[=value]` of ARG.
    struct Argument: Hashable, Sendable {
        var name: String
        var value: String?
    }

    /// `key=value` of ENV and LABEL.
    struct Pair: Hashable, Sendable {
        var key: String
        var value: String
    }

    /// A command in shell or exec form.
    struct CommandLine: Hashable, Sendable {
        /// The arguments of the exec form, or the single line of the shell form.
        var words: [String]
        var isShellForm: Bool
    }

    /// A RUN instruction.
    struct Run: Hashable, Sendable {
        var command: CommandLine
        var heredocs: [Heredoc]
        /// The values of `--mount`.
        ///
        /// They may contain variables, so they are parsed during conversion.
        var mountTexts: [String]
        /// `unset` selects the build's network.
        var network: Pb_NetMode
        var security: Pb_SecurityMode
        var devices: [Pb_CDIDevice]
    }

    /// A COPY or ADD instruction.
    struct Copy: Hashable, Sendable {
        var isAdd: Bool
        var sources: [String]
        var contents: [Content]
        var destination: String
        var from = ""
        var owner = ""
        var mode = ""
        var isLinked = false
        var keepsParents = false
        var excludes: [String] = []
        var checksum = ""
        var keepsGitDirectory: Bool?
        var unpacks: Bool?
    }

    /// A heredoc that COPY writes to a file.
    struct Content: Hashable, Sendable {
        var name: String
        var data: String
        var expands: Bool
    }

    /// Whether it is a RUN with mounts.
    var hasMounts: Bool {
        if case .run(let run) = body { !run.mountTexts.isEmpty } else { false }
    }

    /// Whether it is one of the numbered steps of its stage.
    var isStep: Bool {
        switch body {
        case .run, .copy, .workdir: true
        default: false
        }
    }
}
