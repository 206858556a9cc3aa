/// Files by path, each with one line of content.
typealias Files = [String: String]

/// Everything that a `RUN` depends on.
///
/// Executions of the same action are interchangeable for a cache.
///
/// The input has a file from every earlier instruction of the stage, so equal actions also have equal cache keys.
struct Action: Hashable, Sendable {
    var instruction: Int
    var revision: Int
    var input: Files
}

/// One execution of a `RUN`, as the step itself reported it.
struct Execution: Hashable, Sendable {
    /// Position in `Trace.executions`: the order in which executions began.
    ///
    /// Hostile executions count from `History.hostileIDMin`.
    var id: Int
    var round: Int
    var action: Action
    /// The content of its output file.
    var output: String
    var fails = false
    /// The contents of its cache mount when it began.
    ///
    /// Each file holds the id of the execution that wrote it.
    var mount: [String: Int] = [:]
    /// The number of executions that had begun when it finished its writes; nil if it was cancelled before that.
    var end: Int?
    /// The scope of a hostile execution; nil for the team's.
    var scope: String?

    var hasSucceeded: Bool { end != nil && !fails }

    /// The file that only this execution writes to its cache mount.
    var marker: String { "e\(id)" }

    func ended(before other: Execution) -> Bool { end.map { $0 <= other.id } ?? false }
}

/// The observed executions and outcomes of one run of a history.
struct Trace: Sendable {
    enum Outcome: Hashable, Sendable {
        case succeeded(Files)
        case failed(String)
    }

    /// Those of the team's builds.
    var executions: [Execution] = []
    var hostileExecutions: [Execution] = []
    /// By build.
    var outcomes: [Int: Outcome] = [:]
    /// The nodes on which the progress stream showed each `RUN`, by build and instruction.
    ///
    /// The model does not use them.
    var nodes: [Int: [Int: Int]] = [:]

    func hasSucceeded(_ build: History.Build) -> Bool {
        if case .succeeded = outcomes[build.id] { true } else { false }
    }

    /// For each file of an execution's input that a `RUN` wrote, and so on recursively: the executions that could have
    /// written it.
    ///
    /// The execution depends on one member of each group.
    func dependencies(of execution: Execution) -> [[Execution]] {
        var groups: [[Execution]] = []
        var pending = execution.action.input.values.sorted()
        var seen: Set<String> = []
        while let output = pending.popLast() {
            guard seen.insert(output).inserted else { continue }
            let writers = executions[..<execution.id].filter { $0.output == output && $0.hasSucceeded }
            if !writers.isEmpty { groups.append(writers) }
            if writers.count == 1 { pending += writers[0].action.input.values.sorted() }
        }
        return groups
    }
}

/// A difference between a trace and everything that one builder may do.
struct Violation: Error, Hashable, Sendable, CustomStringConvertible {
    enum Requirement: String, Sendable {
        /// A build fails only if one of its own steps fails.
        case failure
        /// The output is made of results of the build's steps, each computed from the results before it.
        case consistency
        /// `--no-cache` executes its steps, and a later build of the same target gets the new result.
        case refresh
        /// A replaced result never comes back, not even through a result that was built on it, and an output never
        /// mixes two results of a step. This is the one requirement that buildkitd does not meet.
        case invalidation
        /// A step whose result is in the builder's cache does not execute, and a repeated build has the same output.
        case localCache = "local-cache"
        /// A step whose result is in an imported cache does not execute.
        case remoteCache = "remote-cache"
        /// Concurrent builds execute a common step once.
        case once
        /// A cache mount has one history, with the writes that a step depends on; see `MountModel`.
        case mounts
        /// Nothing that a step or build reads was written outside its own scope and its ancestors.
        case scopes
        /// A client gets what another scope fetched with credentials if, and only if, it has access itself.
        case reads
    }

    var requirement: Requirement
    var round: Int
    var detail: String

    var description: String { "[\(requirement.rawValue)] in round \(round): \(detail)" }
}

extension Trace: CustomStringConvertible {
    var description: String {
        let steps = (executions + hostileExecutions).map { execution in
            let (action, mount) = (execution.action, execution.mount.mapValues { "e\($0)" })
            let result = execution.end == nil ? "cancelled" : execution.fails ? "failed" : execution.output
            return "e\(execution.id)\(execution.scope.map { " of " + $0 } ?? "") in round \(execution.round): "
                + "i\(action.instruction) v\(action.revision) on "
                + Self.describe(action.input) + (mount.isEmpty ? "" : " mount " + Self.describe(mount))
                + " -> \(result)"
        }
        let builds = outcomes.sorted { $0.key < $1.key }.map { build, outcome in
            let places = (nodes[build] ?? [:]).sorted { $0.key < $1.key }.map { " i\($0.key)@n\($0.value)" }.joined()
            switch outcome {
            case .succeeded(let files): return "build \(build)\(places): \(Self.describe(files))"
            case .failed(let message): return "build \(build)\(places) failed: \(message)"
            }
        }
        return (steps + builds).joined(separator: "\n")
    }

    static func describe(_ files: Files) -> String {
        let entries = files.sorted { $0.key < $1.key }.map { $0.key == $0.value ? $0.key : "\($0.key)=\($0.value)" }
        return "{" + entries.joined(separator: " ") + "}"
    }
}
