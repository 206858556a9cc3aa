/// A multi-stage project and a sequence of builds of it: the input of the differential test.
///
/// Stages and instructions are referred to by ids that stay valid when the history is shrunk.
struct History: Hashable, Sendable {
    var stages: [Stage]
    /// Each round starts when all builds of the previous round have returned.
    var rounds: [Round]

    struct Stage: Hashable, Sendable {
        enum Base: Hashable, Sendable {
            case image
            /// Has no shell, so the stage only copies.
            case scratch
            case stage(Int)
        }

        var id: Int
        var base: Base
        var instructions: [Instruction]
    }

    /// Each instruction adds files under a name that contains its id, and changes no other files.
    struct Instruction: Hashable, Sendable {
        enum Operation: Hashable, Sendable {
            /// Copies one file of the build context.
            case copyContext
            /// Copies the output of one `RUN` of another stage, or all files of that stage.
            case copyStage(Int, outputOf: Int?)
            case run(Output, MountUse?)
        }

        var id: Int
        var operation: Operation
    }

    /// The dependence of a `RUN`'s output on anything besides its command.
    enum Output: Hashable, Sendable, CaseIterable {
        case constant
        case functionOfInput
        /// Different in every execution.
        case nondeterministic
    }

    /// A cache mount of a `RUN`.
    ///
    /// Every execution also leaves a marker file with a name of its own there.
    struct MountUse: Hashable, Sendable {
        enum Sharing: String, Hashable, Sendable, CaseIterable {
            case shared, locked, `private`
        }

        /// A history has one mount for each sharing mode.
        var sharing: Sharing
        /// Named like the entries of a content-addressed cache, so that concurrent writers merge and run only once.
        static let files = ["a", "b"].map { $0 + String(repeating: "0", count: 23) }

        /// A file that other steps may change too.
        var file: String
        /// Whether the step deletes that file instead of overwriting it.
        var deletes = false
    }

    struct Round: Hashable, Sendable {
        enum Prune: Hashable, Sendable {
            case everything
            /// One node of a cluster, or some of the records of a single builder.
            case node(Int)
        }

        /// A node of a cluster that is stopped with SIGSTOP and then continued.
        struct Freeze: Hashable, Sendable {
            var node: Int
            /// The time from the submission of the builds.
            var delay: Duration
            var duration: Duration
        }

        /// What happens to a cluster with a bucket before the builds.
        enum BucketEvent: Hashable, Sendable {
            /// All nodes are drained, and replaced with empty ones.
            case scaleToZero
            /// The same without a drain.
            case totalLoss
            /// The builds move to a second cluster on the same bucket, or back.
            case otherCluster
            /// The server is down during the round.
            case outage
            /// Random objects are deleted while the cluster has no nodes.
            case deletion(seed: UInt64)

            /// Whether a result that was found may turn out to be lost.
            var isFault: Bool { ![.scaleToZero, .totalLoss, .otherCluster].contains(self) }
        }

        /// Done before the builds.
        var prune: Prune?
        /// Submitted concurrently.
        var builds: [Build]
        /// `RUN` instructions that fail if they execute in this round, after they have written to their mount.
        var failing: Set<Int> = []
        /// Builds of the same project in other scopes, submitted with the team's.
        ///
        /// Their steps produce other files than the team's steps would, and some fail.
        var hostileBuilds: [Build] = []
        var freeze: Freeze?
        var bucketEvent: BucketEvent?
    }

    struct Build: Hashable, Sendable {
        enum RemoteCacheExport: String, Hashable, Sendable, CaseIterable {
            case registryMin, registryMax, inline

            var hasAllStages: Bool { self == .registryMax }
        }

        var id: Int
        /// The node that the client connects to.
        var node: Int
        var target: Int
        /// Edits: the revision of each command or context file, by instruction; 0 if absent.
        var revisions: [Int: Int] = [:]
        /// The node for each `RUN`; the scheduler chooses for those that are absent.
        var placement: [Int: Int] = [:]
        /// Stages for `--no-cache-filter`; sent as `--no-cache` if these are all stages.
        var uncached: Set<Int> = []
        /// The build of an earlier round whose exported cache this one imports.
        var cacheFrom: Int?
        var cacheTo: RemoteCacheExport?
        /// The path of the cache scope; empty for the root.
        var scope = ""

        func revision(of instruction: Instruction) -> Int { revisions[instruction.id] ?? 0 }
    }

    static let nodeCount = 3
    static let nodeNames = (0..<nodeCount).map { "n\($0)" }

    /// The first id of hostile builds and of their executions.
    static let hostileIDMin = 10_000

    var hasBucket = false

    /// The team's builds, which all have one scope.
    var builds: [Build] { rounds.flatMap(\.builds) }
    /// Whether steps may run again in a round because of a fault of the bucket, which a later build may be the first to meet.
    func hasBucketFault(in round: Int) -> Bool { rounds[...round].contains { $0.bucketEvent?.isFault == true } }

    /// Whether results or writes to mounts may be missing from a round on, because the bucket never got them.
    func hasBucketLoss(in round: Int) -> Bool {
        hasBucketFault(in: round)
            || rounds[round].bucketEvent != nil
                && rounds[...round].contains { $0.bucketEvent == .totalLoss || $0.prune != nil }
    }

    var teamScope: String { builds.first?.scope ?? "" }
    var hostileBuilds: [Build] { rounds.flatMap(\.hostileBuilds) }

    func stage(_ id: Int) -> Stage? { stages.first { $0.id == id } }

    func instruction(_ id: Int) -> Instruction? { stages.flatMap(\.instructions).first { $0.id == id } }

    /// The stage and those that it is based on, the lowest first.
    func lineage(of id: Int) -> [Stage] {
        guard let stage = stage(id) else { return [] }
        guard case .stage(let base) = stage.base else { return [stage] }
        return lineage(of: base) + [stage]
    }

    /// The instructions whose layers make up a stage, the lowest first.
    func layers(of id: Int) -> [Instruction] { lineage(of: id).flatMap(\.instructions) }

    /// The stages that a target needs, in the order of the Dockerfile.
    func stages(neededBy target: Int) -> [Stage] {
        var needed: Set<Int> = [target]
        for stage in stages.reversed() where needed.contains(stage.id) {
            if case .stage(let base) = stage.base { needed.insert(base) }
            for case .copyStage(let source, _) in stage.instructions.map(\.operation) { needed.insert(source) }
        }
        return stages.filter { needed.contains($0.id) }
    }

    /// The `RUN` instructions that a target needs.
    func runs(neededBy target: Int) -> [Instruction] {
        stages(neededBy: target).flatMap(\.instructions).filter(\.isRun)
    }
}

extension History.Instruction {
    var isRun: Bool { if case .run = operation { true } else { false } }

    var mount: History.MountUse? { if case .run(_, let mount) = operation { mount } else { nil } }

    /// The file or directory that the instruction adds.
    var path: String { Self.path(of: id) }

    static func path(of id: Int) -> String { "i\(id)" }
}

extension History: CustomStringConvertible {
    /// The project as an abbreviated Dockerfile, then the rounds.
    var description: String {
        var lines: [String] = []
        for stage in stages {
            lines.append(stage.fromLine)
            lines += stage.instructions.map { "  i\($0.id): \(Self.describe($0.operation))" }
        }
        for (index, round) in rounds.enumerated() {
            var header = "round \(index):"
            if case .node(let node) = round.prune { header += " after a prune of n\(node)" }
            if round.prune == .everything { header += " after a prune of all nodes" }
            if let event = round.bucketEvent { header += " with \(event)" }
            if !round.failing.isEmpty { header += " with failing " + Self.list("i", round.failing) }
            if let freeze = round.freeze {
                header += " with n\(freeze.node) frozen after \(freeze.delay) for \(freeze.duration)"
            }
            lines += [header] + (round.builds + round.hostileBuilds).map { "  " + Self.describe($0) }
        }
        return lines.joined(separator: "\n")
    }

    private static func list(_ prefix: String, _ ids: Set<Int>) -> String {
        ids.sorted().map { "\(prefix)\($0)" }.joined(separator: ",")
    }

    private static func describe(_ operation: Instruction.Operation) -> String {
        switch operation {
        case .copyContext: "COPY from the context"
        case .copyStage(let stage, let output): "COPY --from=s\(stage) " + (output.map(Instruction.path) ?? ".")
        case .run(let output, nil): "RUN \(output)"
        case .run(let output, let mount?):
            "RUN \(output), \(mount.deletes ? "deletes" : "writes") \(mount.file) in the \(mount.sharing) mount"
        }
    }

    private static func describe(_ build: Build) -> String {
        var words = ["build \(build.id) at n\(build.node) --target s\(build.target)"]
        if !build.scope.isEmpty { words.append("--scope " + build.scope) }
        if !build.uncached.isEmpty { words.append("--no-cache-filter " + list("s", build.uncached)) }
        if let source = build.cacheFrom { words.append("--cache-from build \(source)") }
        if let export = build.cacheTo { words.append("--cache-to \(export)") }
        words += build.revisions.sorted { $0.key < $1.key }.map { "i\($0.key)=v\($0.value)" }
        words += build.placement.sorted { $0.key < $1.key }.map { "i\($0.key)@n\($0.value)" }
        return words.joined(separator: " ")
    }
}

extension History.Stage {
    var fromLine: String {
        switch base {
        case .image: "FROM base AS s\(id)"
        case .scratch: "FROM scratch AS s\(id)"
        case .stage(let base): "FROM s\(base) AS s\(id)"
        }
    }
}
