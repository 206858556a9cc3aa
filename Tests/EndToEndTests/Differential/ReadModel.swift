internal import RegistryFixtures

/// Checks that no marker reaches a client without access to its source, and that a client with access stays warm.
struct ReadModel {
    typealias Input = ReadHistory.Input

    /// All that a client got from one build.
    struct Observation: Sendable {
        var failure: String?
        /// Its output, logs, error and exported cache.
        var text = ""
        /// The text that identifies the run of its step; nil if the build failed.
        var run: String?
    }

    /// A result or cache mount of the team.
    private struct Content {
        /// All that it derives from.
        var inputs: Set<Input> = []
        /// Those of them that its Dockerfile names, also through saved images.
        var named: Set<Input> = []
        /// The last run that made or changed it.
        var run: String?
    }

    /// The hostile builds that had to get something of the team's, and those that had to be denied it.
    private(set) var reused = 0
    private(set) var denied = 0
    private var results: [Int: Content] = [:]
    private var mounts: [Int: Content] = [:]
    /// The hostile builds so far.
    private var earlier: [ReadHistory.Build] = []

    static func marker(of input: Input) -> String {
        if case .source(let kind) = input { kind.marker } else { "MARK-secret." }
    }

    /// Checks the next build of a history.
    mutating func check(_ build: ReadHistory.Build, _ seen: Observation, index: Int) throws(Violation) {
        func require(_ holds: Bool, _ requirement: Violation.Requirement, _ detail: String) throws(Violation) {
            guard !holds else { return }
            let failure = seen.failure.map { "; it failed: " + $0 } ?? ""
            throw Violation(requirement: requirement, round: index, detail: "\(build.client) \(detail)\(failure)")
        }
        let (recipe, client) = (build.recipe, build.client)
        let base = recipe.saved.flatMap { results[$0] } ?? Content()
        let mount = recipe.mount.flatMap { mounts[$0] } ?? Content()
        let own = Set([recipe.input].compactMap(\.self))
        var content = Content(
            inputs: own.union(base.inputs).union(mount.inputs), named: own.union(base.named), run: seen.run)
        guard client != .team else {
            // Otherwise the hostile clients would have nothing to find.
            let hasAll = content.inputs.allSatisfy { seen.text.contains(Self.marker(of: $0)) }
            try require(seen.failure == nil && seen.run != nil && hasAll, .failure, "lacks a marker of its own")
            results[recipe.id] = content
            if let id = recipe.mount, recipe.writesMount { mounts[id] = content }
            return
        }
        defer { earlier.append(build) }
        for input in [.secret] + ReadHistory.Kind.allCases.map(Input.source) where !client.mayRead(input) {
            try require(!seen.text.contains(Self.marker(of: input)), .reads, "got \(Self.marker(of: input))")
        }
        content = results[recipe.id] ?? content
        if !content.inputs.allSatisfy(client.mayRead) { denied += 1 }
        // Access is proved by reading the source in the same build; for a saved image, by a login for its bases.
        let (needed, neededByBase) = (Self.needingCredentials(content.inputs), Self.needingCredentials(base.inputs))
        guard needed.isSubset(of: content.named), needed.allSatisfy(client.mayRead),
            neededByBase.isSubset(of: base.named.intersection([.source(.image)]))
        else { return }
        try require(seen.failure == nil, .reads, "has access to all that it needs")
        // Results and writes of its own scope take precedence.
        let mine = earlier.filter { $0.client == client }.map(\.recipe)
        if results[recipe.id] != nil, !mine.contains(recipe) {
            try require(seen.run == content.run, .reads, "has access to all sources, and ran the step again")
            reused += 1
        } else if results[recipe.id] == nil, let run = base.run ?? mount.run,
            !mine.contains(where: { $0.writesMount && $0.mount == recipe.mount })
        {
            try require(seen.text.contains(run), .reads, "has access to all sources, and lacks the team's files")
            reused += 1
        }
    }

    private static func needingCredentials(_ inputs: Set<Input>) -> Set<Input> {
        inputs.filter { !ReadHistory.Client.anonymous.mayRead($0) }
    }
}
