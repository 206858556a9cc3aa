/// Changes to the checkouts of a Git repository, and the builds between them.
struct TreeHistory: Sendable {
    enum Client: String, CaseIterable, Sendable {
        case buildx, peerbuild
    }

    enum Fault: Sendable {
        case kill(node: Int)
        /// Nil prunes all nodes.
        case prune(node: Int?)
        /// SIGSTOP, and SIGCONT after that time.
        case freeze(node: Int, Duration)
    }

    struct Dockerfile: Sendable {
        /// A part of the image that must equal a directory of the context.
        struct Mirror: Sendable {
            /// A directory of the context, or "." for all of it.
            var source: String
            /// The path of the copy in the image's `TreeListing`.
            var target: String
        }

        var text: String
        var mirrors: [Mirror]
    }

    struct Build: Sendable {
        /// The client's machine, which has the checkout `RUNNER/app` and its own buildx configuration.
        var runner: String
        var client: Client
        /// An index into `dockerfiles`.
        var dockerfile: Int
        var node: Int
        /// The node that must run the `RUN` steps, if any.
        var executor: Int?
        var usesCache: Bool
    }

    struct Round: Sendable {
        /// Shell commands, which start in the history's directory.
        ///
        /// A change of a file that an earlier one has removed fails, and is ignored.
        var commands: [String]
        /// They run concurrently, each on another runner.
        var builds: [Build]
        /// It follows the builds at once, while the nodes may still be writing large copies.
        var fault: Fault?
        /// It begins together with the builds.
        var concurrentFault: Fault?
    }

    static let nodeCount = 3

    /// Whether `.git` is part of the contexts.
    var sendsGitDirectory: Bool
    /// No two have a `COPY` or `RUN` in common, so the first build of each finds nothing in the cache.
    var dockerfiles: [Dockerfile] = []
    var rounds: [Round] = []
}

extension TreeHistory: CustomStringConvertible {
    var description: String {
        var lines: [String] = []
        for (index, dockerfile) in dockerfiles.enumerated() {
            lines += ["Dockerfile \(index):"] + dockerfile.text.split(separator: "\n").map { "  " + $0 }
        }
        for (index, round) in rounds.enumerated() {
            lines += ["round \(index):"] + round.commands.map { "  $ " + $0 } + round.builds.map { "  \($0)" }
            if let fault = round.concurrentFault { lines.append("  meanwhile, \(fault)") }
            if let fault = round.fault { lines.append("  \(fault)") }
        }
        return lines.joined(separator: "\n")
    }
}

extension TreeHistory.Build: CustomStringConvertible {
    var description: String {
        "\(client) builds \(runner)/app with Dockerfile \(dockerfile) at n\(node)"
            + (executor.map { ", RUN on n\($0)" } ?? "") + (usesCache ? "" : ", --no-cache")
    }
}

extension TreeHistory.Fault: CustomStringConvertible {
    var description: String {
        switch self {
        case .kill(let node): "kill and restart n\(node)"
        case .prune(let node): "prune " + (node.map { "n\($0)" } ?? "all nodes")
        case .freeze(let node, let duration): "freeze n\(node) for \(duration)"
        }
    }
}
