internal import Testing

/// The model accepts what one builder does and rejects each kind of deviation.
///
/// These tests start no process.
struct BuilderModelTests {
    /// Writes a trace by hand, one round at a time.
    private struct Scenario {
        var history: History
        var trace = Trace()

        /// One stage with a nondeterministic `RUN` (i0) and a second `RUN` (i1).
        init(mount: History.MountUse.Sharing? = nil) {
            let use = mount.map { History.MountUse(sharing: $0, file: "a") }
            let instructions = [
                History.Instruction(id: 0, operation: .run(.nondeterministic, use)),
                History.Instruction(id: 1, operation: .run(.functionOfInput, use)),
            ]
            history = History(stages: [.init(id: 0, base: .image, instructions: instructions)], rounds: [])
        }

        var verdict: Violation.Requirement? { BuilderModel.check(trace, of: history)?.requirement }

        /// Starts a round with one build, in which i1 has the given revision.
        mutating func build(
            revision: Int = 0, prune: History.Round.Prune? = nil, _ configure: (inout History.Build) -> Void = { _ in }
        ) {
            var build = History.Build(id: history.rounds.count, node: 0, target: 0, revisions: [1: revision])
            configure(&build)
            history.rounds.append(History.Round(prune: prune, builds: [build]))
        }

        /// Executes i0, or i1 on the result of i0.
        ///
        /// The mount has the markers of `seen`, and the file of the last one.
        @discardableResult
        mutating func execute(on first: Execution? = nil, seen: [Execution] = [], fails: Bool = false) -> Execution {
            let (id, round) = (trace.executions.count, history.rounds.count - 1)
            let action = Action(
                instruction: first == nil ? 0 : 1, revision: first == nil ? 0 : history.builds[round].revisions[1] ?? 0,
                input: first.map { ["i0": $0.output] } ?? [:])
            let output = StepServer.output(
                first == nil ? .nondeterministic : .functionOfInput, of: action, execution: id)
            var mount = Dictionary(uniqueKeysWithValues: seen.map { ($0.marker, $0.id) })
            mount["a"] = seen.last?.id
            trace.executions.append(
                Execution(id: id, round: round, action: action, output: output, fails: fails, mount: mount, end: id + 1)
            )
            if fails { trace.outcomes[round] = .failed("exit code: 1") }
            return trace.executions[id]
        }

        mutating func output(_ first: Execution, _ second: Execution) {
            trace.outcomes[history.rounds.count - 1] = .succeeded(["i0": first.output, "i1": second.output])
        }

        /// Executes both steps and outputs their results.
        @discardableResult
        mutating func executeAll(hasMount: Bool = false) -> (Execution, Execution) {
            let first = execute()
            let second = execute(on: first, seen: hasMount ? [first] : [])
            output(first, second)
            return (first, second)
        }
    }

    @Test(arguments: [false, true])
    func `the model rejects a rerun of the steps before an edit`(executesAll: Bool) {
        var scenario = Scenario()
        scenario.build()
        let (cached, _) = scenario.executeAll()
        scenario.build(revision: 1)
        let first = executesAll ? scenario.execute() : cached
        let second = scenario.execute(on: first)
        scenario.output(first, second)
        #expect(scenario.verdict == (executesAll ? .localCache : nil))
    }

    @Test(arguments: History.Build.RemoteCacheExport.allCases, [false, true])
    func `the model rejects a rerun of the steps that an imported cache has`(
        export: History.Build.RemoteCacheExport, executesAll: Bool
    ) {
        var scenario = Scenario()
        scenario.build { $0.cacheTo = export }
        let (cached, _) = scenario.executeAll()
        scenario.build(revision: 1, prune: .everything) { $0.cacheFrom = 0 }
        let first = executesAll ? scenario.execute() : cached
        let second = scenario.execute(on: first)
        scenario.output(first, second)
        #expect(scenario.verdict == (executesAll ? .remoteCache : nil))
    }

    @Test(arguments: [false, true])
    func `the model rejects the old results in a build after --no-cache`(usesOld: Bool) {
        var scenario = Scenario()
        scenario.build()
        let old = scenario.executeAll()
        scenario.build { $0.uncached = [0] }
        let new = scenario.executeAll()
        scenario.build()
        let used = usesOld ? old : new
        scenario.output(used.0, used.1)
        #expect(scenario.verdict == (usesOld ? .refresh : nil))
    }

    @Test func `the model rejects an output that mixes two results of a step`() {
        var scenario = Scenario()
        scenario.build()
        let (_, second) = scenario.executeAll()
        scenario.build(prune: .node(0))
        let first = scenario.execute()
        scenario.output(first, second)
        #expect(scenario.verdict == .invalidation)
        scenario.trace.executions.removeLast()
        #expect(scenario.verdict == .consistency)
    }

    @Test func `the model rejects a duplicate execution, and a build that fails without a failed step`() {
        var scenario = Scenario()
        scenario.build()
        scenario.execute()
        scenario.executeAll()
        #expect(scenario.verdict == .once)
        scenario.trace.outcomes[0] = .failed("no such layer")
        #expect(scenario.verdict == .failure)
    }

    @Test(
        arguments: [
            ([0, 1], nil), ([0], .mounts), ([1], .mounts), ([1, 0], .mounts),
        ] as [([Int], Violation.Requirement?)])
    func `the model requires a mount to have the latest files of earlier steps, also of failed ones`(
        seen: [Int], verdict: Violation.Requirement?
    ) {
        var scenario = Scenario(mount: .shared)
        scenario.build()
        let first = scenario.execute()
        let failed = scenario.execute(on: first, seen: [first], fails: true)
        scenario.build()
        let second = scenario.execute(on: first, seen: seen.map { [first, failed][$0] })
        scenario.output(first, second)
        #expect(scenario.verdict == verdict)
    }

    @Test(arguments: [("main/pr", false), ("other", true)], [false, true])
    func `the model rejects a file from outside a scope and its ancestors`(
        hostile: (scope: String, isSibling: Bool), isUsedByTeam: Bool
    ) {
        var scenario = Scenario()
        scenario.build { $0.scope = "main" }
        let (first, _) = scenario.executeAll()
        let action = Action(instruction: 1, revision: 0, input: ["i0": first.output])
        let planted = Execution(id: History.hostileIDMin, round: 0, action: action, output: "i1", scope: hostile.scope)
        scenario.trace.hostileExecutions = [planted]
        if isUsedByTeam { scenario.output(first, planted) }
        #expect(scenario.verdict == (hostile.isSibling || isUsedByTeam ? .scopes : nil))
    }

    @Test func `the model rejects concurrent users of a locked mount`() {
        var scenario = Scenario(mount: .locked)
        scenario.build()
        scenario.executeAll(hasMount: true)
        #expect(scenario.verdict == nil)
        scenario.trace.executions[0].end = 2
        #expect(scenario.verdict == .mounts)
    }

    @Test(arguments: UInt64(1)...20)
    func `a seed always gives the same history, which shrinks to a minimal failing one`(seed: UInt64) async {
        let history = HistoryGenerator.history(seed: seed, features: [.mounts, .concurrency])
        #expect(history == HistoryGenerator.history(seed: seed, features: [.mounts, .concurrency]))
        func buildsRun(_ history: History) -> Bool {
            history.builds.contains { !history.runs(neededBy: $0.target).isEmpty }
        }
        let smallest = await history.shrunk(while: { true }, fails: buildsRun)
        #expect(buildsRun(smallest) && smallest.builds.count == 1)
        #expect(smallest.stages.flatMap(\.instructions).count <= 2, "\(smallest)")
    }
}
