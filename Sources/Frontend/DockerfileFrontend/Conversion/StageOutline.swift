internal import GoFormats

/// The parameters of stages, as listed by `docker build --call outline`.
struct StageOutline: Hashable, Sendable {
    /// A build argument.
    struct Argument: Hashable, Sendable {
        var name: String
        var value: String
        var description: String
        var lines: LineRange
        /// Global arguments that its default uses.
        var needs: Set<String> = []
    }

    /// A secret or an SSH agent.
    struct Credential: Hashable, Sendable {
        var name: String
        var isRequired: Bool
        var lines: LineRange
    }

    /// The arguments that the stage declares; the last declaration wins.
    var arguments: [String: Argument] = [:]
    /// The names that the stage declares or uses in FROM.
    var used: Set<String> = []
    var secrets: [Credential] = []
    var sshAgents: [Credential] = []

    /// Returns the description of `name` from a comment of the form `# name description`.
    static func description(of name: String, in comments: [String]) -> String {
        guard !name.isEmpty else { return "" }
        return comments.lazy.compactMap { $0.cutPrefix(name + " ") }.first ?? ""
    }

    /// Adds the parameters of another stage, keeping existing entries.
    mutating func merge(_ other: StageOutline, globals: [String: Argument]) {
        var pending = Array(other.used)
        var seen: Set<String> = []
        while let name = pending.popLast() {
            guard seen.insert(name).inserted else { continue }
            guard let argument = other.arguments[name] ?? globals[name] else { continue }
            if arguments[name] == nil { arguments[name] = argument }
            pending += globals[name]?.needs ?? []
        }
        for secret in other.secrets where !secrets.contains(where: { $0.name == secret.name }) {
            secrets.append(secret)
        }
        for agent in other.sshAgents where !sshAgents.contains(where: { $0.name == agent.name }) {
            sshAgents.append(agent)
        }
    }

    /// Records an ARG instruction with its effective `value`.
    ///
    /// `isGlobal` is true if it inherits a global argument.
    mutating func record(
        _ argument: Instruction.Argument, _ value: String?, isGlobal: Bool, _ instruction: Instruction
    ) {
        used.insert(argument.name)
        guard !isGlobal else { return }
        arguments[argument.name] = Argument(
            name: argument.name, value: value ?? "",
            description: Self.description(of: argument.name, in: instruction.comments), lines: instruction.lines)
    }

    /// Records the secret or SSH agent of a mount.
    ///
    /// The first mount with a name wins.
    mutating func record(_ mount: RunMount, _ lines: LineRange) {
        switch mount.kind {
        case .secret:
            let base = mount.source.isEmpty ? mount.id : mount.source
            let name = base.isEmpty ? GoPath.base(mount.target) : base
            guard !secrets.contains(where: { $0.name == name }) else { return }
            secrets.append(Credential(name: name, isRequired: mount.isRequired, lines: lines))
        case .ssh:
            let name = mount.id.isEmpty ? "default" : mount.id
            guard !sshAgents.contains(where: { $0.name == name }) else { return }
            sshAgents.append(Credential(name: name, isRequired: mount.isRequired, lines: lines))
        default: break
        }
    }
}
