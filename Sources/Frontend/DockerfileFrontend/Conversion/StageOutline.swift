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
        Self.add(other.secrets, to: &secrets)
        Self.add(other.sshAgents, to: &sshAgents)
    }

    private static func add(_ more: [Credential], to list: inout [Credential]) {
        for credential in more where !list.contains(where: { $0.name == credential.name }) { list.append(credential) }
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
            Self.add([Credential(name: mount.secretID, isRequired: mount.isRequired, lines: lines)], to: &secrets)
        case .ssh:
            let agent = Credential(name: mount.id.nonEmpty ?? "default", isRequired: mount.isRequired, lines: lines)
            Self.add([agent], to: &sshAgents)
        default: break
        }
    }
}
