internal import ClusterModel

/// Generates a history from a seed.
///
/// Each history uses a random subset of the features, so that some histories exercise one feature heavily and others
/// combine them.
struct HistoryGenerator: SeededGenerator {
    enum Feature: String, CaseIterable, Sendable {
        case remoteCache = "remote-cache"
        case mounts
        case noCache = "no-cache"
        case concurrency, failures, prune, scopes, freezes
        /// Adds a `ReadHistory` to each seed.
        case reads
        /// Gives the cluster a cache bucket; it would hide faults of peers, so it is not among `standard`.
        case bucket

        static let standard = Set(allCases).subtracting([.bucket])
    }

    var random: SplitMix64
    private var features: Set<Feature> = []
    private var history = History(stages: [], rounds: [])
    private var instructionCount = 0
    private var buildCount = 0
    private var revisions: [Int: Int] = [:]
    private var sharingModes: [History.MountUse.Sharing] = []

    /// The same seed and features always give the same history.
    static func history(seed: UInt64, features: Set<Feature> = Feature.standard) -> History {
        var generator = HistoryGenerator(random: SplitMix64(seed: seed))
        let (hasFreezes, hasBucket) = (features.contains(.freezes), features.contains(.bucket))
        let features = features.subtracting([.reads, .freezes, .bucket])
        for feature in Feature.allCases
        where ![.scopes, .reads, .freezes, .bucket].contains(feature) && generator.chance(55)
            && features.contains(feature)
        {
            generator.features.insert(feature)
        }
        if generator.features.isEmpty { generator.features = features }
        generator.addStages()
        for _ in 0..<generator.number(3...4) { generator.addRound() }
        // Last, so that a seed gives the same builds of the team with and without scopes.
        if features.contains(.scopes), features.count == 1 || generator.chance(55) { generator.addScopes() }
        if hasFreezes, features.isEmpty || generator.chance(55) { generator.addFreezes() }
        if hasBucket { generator.addBucketEvents() }
        return generator.history
    }

    private init(random: SplitMix64) { self.random = random }

    private mutating func chance(_ percent: Int, of feature: Feature) -> Bool {
        features.contains(feature) && chance(percent)
    }

    private mutating func anyNode() -> Int { number(0...History.nodeCount - 1) }

    /// A freeze lasts long enough for peers to skip the node, and ends before a call for a result that it holds fails.
    private mutating func addFreezes() {
        for round in history.rounds.indices where chance(35) {
            let freeze = History.Round.Freeze(
                node: anyNode(), delay: .milliseconds(chance(50) ? 0 : number(0...500)),
                duration: .milliseconds(number(1_000...3_000)))
            history.rounds[round].freeze = freeze
        }
    }

    private mutating func addBucketEvents() {
        history.hasBucket = true
        for round in history.rounds.indices.dropFirst() where chance(45) {
            let events: [History.Round.BucketEvent] = [
                .scaleToZero, .totalLoss, .otherCluster, .otherCluster, .outage, .deletion(seed: random.next()),
            ]
            let event = pick(events)
            history.rounds[round].bucketEvent = event
        }
    }

    // MARK: The project

    private mutating func addStages() {
        sharingModes = [pick([.shared, .shared, .shared, .locked, .locked, .private])]
        if chance(25) { sharingModes.append(pick(History.MountUse.Sharing.allCases)) }
        let count = number(1...3)
        for id in 0..<count {
            let base: History.Stage.Base = id > 0 && chance(35) ? .stage(number(0...id - 1)) : .image
            var operations: [History.Instruction.Operation] = []
            for _ in 0..<number(count == 1 ? 1...3 : 0...2) {
                let copiesStage = id > 0 && chance(45)
                operations.append(copiesStage ? copy(from: number(0...id - 1)) : chance(45) ? .copyContext : run())
            }
            addStage(base, operations + [run()])
        }
        // The last stage collects stages that nothing else reads, so that most builds need the whole project.
        let last = count - 1
        let unused = (0..<last).filter { id in !history.stages(neededBy: last).contains { $0.id == id } }
        var operations = unused.map { copy(from: $0) }
        if chance(40) { operations.append(copy(from: number(0...last))) }
        if chance(50) {
            addStage(.scratch, operations + [copy(from: last)])
        } else if !operations.isEmpty {
            addStage(.stage(last), operations + [run()])
        }
    }

    private mutating func addStage(_ base: History.Stage.Base, _ operations: [History.Instruction.Operation]) {
        let instructions = zip(instructionCount..., operations).map { History.Instruction(id: $0, operation: $1) }
        instructionCount += operations.count
        history.stages.append(History.Stage(id: history.stages.count, base: base, instructions: instructions))
    }

    private mutating func copy(from stage: Int) -> History.Instruction.Operation {
        .copyStage(stage, outputOf: chance(50) ? pick(history.layers(of: stage).filter(\.isRun)).id : nil)
    }

    private mutating func run() -> History.Instruction.Operation {
        let output: History.Output = pick([.constant, .functionOfInput, .nondeterministic, .nondeterministic])
        guard chance(70, of: .mounts) else { return .run(output, nil) }
        return .run(
            output,
            History.MountUse(sharing: pick(sharingModes), file: pick(History.MountUse.files), deletes: chance(15)))
    }

    // MARK: The builds

    private mutating func addRound() {
        var round = History.Round(builds: [])
        let hasCaches = history.builds.contains { $0.cacheTo != nil }
        if hasCaches && chance(60) {
            round.prune = .everything
        } else if !history.rounds.isEmpty && chance(35, of: .prune) {
            round.prune = chance(25) ? .everything : .node(anyNode())
        }
        for _ in 0..<(chance(45, of: .concurrency) ? pick([2, 2, 3]) : 1) { round.builds.append(build()) }
        if chance(30, of: .failures) {
            round.failing = [pick(history.runs(neededBy: pick(round.builds).target)).id]
        }
        history.rounds.append(round)
    }

    private mutating func build() -> History.Build {
        let isFirstRound = history.rounds.isEmpty
        let last = history.stages.count - 1
        var build = History.Build(id: buildCount, node: anyNode(), target: chance(75) ? last : number(0...last))
        buildCount += 1
        if build.id > 0 && chance(60) { edit() }
        build.revisions = revisions
        if chance(85) {
            for run in history.runs(neededBy: build.target) { build.placement[run.id] = anyNode() }
        }
        if !isFirstRound && chance(35, of: .noCache) {
            build.uncached = chance(50) ? Set(0...last) : [pick(history.stages(neededBy: build.target)).id]
        }
        let exporters = history.builds.filter { $0.cacheTo != nil }
        if let latest = exporters.last, chance(80) { build.cacheFrom = chance(70) ? latest.id : pick(exporters).id }
        if chance(isFirstRound ? 90 : 35, of: .remoteCache) {
            build.cacheTo = pick(History.Build.RemoteCacheExport.allCases)
        }
        return build
    }

    /// Gives the team a scope, and adds hostile builds that run the team's steps before, with and after it.
    private mutating func addScopes() {
        let team = pick(["", "shop/main", "shop/main"])
        // Not the names of untrusted scopes, whose steps may not use the host's network.
        let others = team.isEmpty ? ["one", "two"] : [team + "/one", team + "/one", team + "/two", "shop/other"]
        let originals = history.builds
        for round in history.rounds.indices {
            for index in history.rounds[round].builds.indices { history.rounds[round].builds[index].scope = team }
            let earlier = history.hostileBuilds
            for _ in 0..<number(1...2) {
                var build = pick(chance(50) ? history.rounds[round].builds : originals)
                (build.id, build.node) = (History.hostileIDMin + history.hostileBuilds.count, anyNode())
                build.scope = pick(others)
                build.uncached = chance(35) ? Set(history.stages.map(\.id)) : []
                build.cacheTo = chance(30) ? .registryMax : nil
                build.cacheFrom = earlier.last { $0.scope == build.scope && $0.cacheTo != nil }?.id
                history.rounds[round].hostileBuilds.append(build)
            }
        }
    }

    /// Changes one command or context file, or takes a change back.
    private mutating func edit() {
        let editable = history.stages.flatMap(\.instructions).filter { $0.isRun || $0.operation == .copyContext }
        let id = pick(editable).id
        revisions[id] = revisions[id] != nil && chance(40) ? nil : buildCount
    }
}
