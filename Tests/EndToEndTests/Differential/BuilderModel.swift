/// The model of one builder: checks outputs, failures and execution counts of a trace, round by round.
///
/// A builder has some freedom: it may keep several results of a step, and a prune may leave some. The model therefore
/// tracks two bounds: the results that a cache may hold, and those that it must hold.
struct BuilderModel {
    private struct Cache {
        /// Executions whose results may be used.
        var possible: Set<Int> = []
        /// Actions that have a result for certain.
        var actions: Set<Action> = []
        /// Definitions that have a result for certain, so that their inputs are not needed.
        var definitions: Set<Definition> = []
    }

    private let history: History
    private let trace: Trace
    private var local = Cache()
    /// Remote caches, by the build that exported them.
    private var exported: [Int: Cache] = [:]
    /// Executions that `--no-cache` replaced with a result that the builder still has.
    ///
    /// No import brings them back.
    private var superseded: Set<Int> = []
    /// The output that a repeated build must have.
    private var outputs: [Definition: Files] = [:]
    private var round = 0
    /// The instructions that may have run again in this round for their writes to a cache mount.
    private var repaired: Set<Int> = []

    /// Returns the first violation, or nil if one builder could have produced the trace.
    static func check(_ trace: Trace, of history: History) -> Violation? {
        var model = BuilderModel(history: history, trace: trace)
        var mounts = MountModel(history: history, trace: trace)
        do {
            for round in history.rounds.indices {
                try ScopeModel(history: history, trace: trace).check(round: round)
                model.repaired = try mounts.check(round: round)
                try model.check(round: round)
            }
            return nil
        } catch {
            return error
        }
    }

    private init(history: History, trace: Trace) {
        self.history = history
        self.trace = trace
    }

    private var builds: [History.Build] { history.rounds[round].builds }
    private var executions: [Execution] { trace.executions.filter { $0.round == round } }

    private mutating func check(round: Int) throws(Violation) {
        self.round = round
        if history.rounds[round].prune != nil {
            (local.actions, local.definitions, superseded, outputs) = ([], [], [], [:])
        }
        // Unlike a prune, a loss brings back no result that was replaced.
        if history.hasBucketLoss(in: round) { (local.actions, local.definitions, outputs) = ([], [], [:]) }
        // A new layer may differ from the old one in its timestamps, so steps on top of it may execute again.
        let uncached = repaired.union(builds.flatMap(history.uncachedInstructions))
        forget(resultsOnTopOf: uncached)
        exported = exported.mapValues { distrusting($0, after: uncached) }
        var evaluations: [Int: [BuildEvaluation]] = [:]
        for build in builds { evaluations[build.id] = try checkOutcome(of: build) }
        for execution in executions where execution.end != nil && !history.hasBucketFault(in: round) {
            try checkIsNeeded(execution, uncached: uncached)
        }
        record(evaluations)
    }

    private func violation(_ requirement: Violation.Requirement, _ detail: String) -> Violation {
        Violation(requirement: requirement, round: round, detail: detail)
    }

    private func imported(by build: History.Build) -> Cache { build.cacheFrom.flatMap { exported[$0] } ?? Cache() }

    private func target(of build: History.Build) -> Definition {
        Definition(of: history.layers(of: build.target).last?.id ?? 0, in: build, history)
    }

    // MARK: Outputs

    /// Returns the evaluations that explain the output; none for a build that failed.
    private func checkOutcome(of build: History.Build) throws(Violation) -> [BuildEvaluation] {
        guard case .succeeded(let output) = trace.outcomes[build.id] else {
            if executions.contains(where: { $0.fails && needs(build, $0.action) }) { return [] }
            throw violation(.failure, "build \(build.id) failed although none of its steps did")
        }
        let all = trace.executions.filter { $0.round <= round && $0.hasSucceeded }
        // A concurrent build may already have loaded the results of its own import.
        let cached = builds.reduce(local.possible) { $0.union(imported(by: $1).possible) }.subtracting(superseded)
        let uncached = history.uncachedInstructions(of: build)
        let allowed = all.filter {
            $0.round == round || (cached.contains($0.id) && !uncached.contains($0.action.instruction))
        }
        let evaluations = BuildEvaluation.all(of: build, in: history, using: allowed, producing: output)
        guard !evaluations.isEmpty else { throw diagnose(build, output: output, all: all, allowed: allowed) }
        if builds.count == 1, build.cacheFrom == nil, let earlier = outputs[target(of: build)], earlier != output {
            throw violation(.localCache, "build \(build.id) repeats a build that gave \(Trace.describe(earlier))")
        }
        return evaluations
    }

    /// Says why the allowed executions do not explain an output.
    private func diagnose(_ build: History.Build, output: Files, all: [Execution], allowed: [Execution]) -> Violation {
        let runs = history.runs(neededBy: build.target)
        guard let evaluation = BuildEvaluation.all(of: build, in: history, using: all, producing: output).first else {
            return violation(
                hasSeveralResults(within: runs) ? .invalidation : .consistency,
                "no choice of one result per step gives the output of build \(build.id)")
        }
        let stale = evaluation.choices.values.filter { !allowed.contains($0) }.sorted { $0.id < $1.id }
        func isFullyUncached(_ build: History.Build) -> Bool {
            history.stages(neededBy: build.target).allSatisfy { build.uncached.contains($0.id) }
        }
        // Otherwise the old result can have come from a cached step after it, from an import, or from a prune that
        // removed only the new result.
        let past = history.rounds[..<round]
        let lastRefresh = past.lastIndex { earlier in
            earlier.builds.count == 1
                && earlier.builds.allSatisfy {
                    isFullyUncached($0) && trace.hasSucceeded($0) && target(of: $0) == target(of: build)
                }
        }
        let isDirect =
            stale.contains { $0.round < (lastRefresh ?? 0) }
            && history.rounds[...round].allSatisfy { $0.prune == nil && $0.builds.allSatisfy { $0.cacheFrom == nil } }
        return violation(
            isFullyUncached(build) || isDirect ? .refresh : .invalidation,
            "build \(build.id) uses \(stale.map { "e\($0.id)" }.joined(separator: ", ")), which --no-cache replaces")
    }

    private func needs(_ build: History.Build, _ action: Action) -> Bool {
        history.runs(neededBy: build.target).contains {
            $0.id == action.instruction && build.revision(of: $0) == action.revision
        }
    }

    // MARK: Execution counts

    private func checkIsNeeded(_ execution: Execution, uncached: Set<Int>) throws(Violation) {
        let action = execution.action
        guard !history.instructions(onTopOf: uncached).contains(action.instruction) else { return }
        let name = "e\(execution.id) executes i\(action.instruction)"
        let requesters = builds.filter { needs($0, action) }
        if local.actions.contains(action) || !requesters.contains(where: { demands($0, action, given: local) }) {
            throw violation(.localCache, "\(name), although the builder has its result or does not need it")
        }
        let isImported = requesters.allSatisfy { build in
            let cache = imported(by: build)
            return cache.actions.contains(action) || !demands(build, action, given: cache)
        }
        if isImported {
            throw violation(.remoteCache, "\(name), although the imported cache has its result or a later one")
        }
        // A failure cancels other steps, which a concurrent build may then execute again.
        guard !executions.contains(where: \.fails) else { return }
        if let first = executions.first(where: { $0.action == action }), first.id != execution.id {
            throw violation(.once, "\(name) on the same input as e\(first.id)")
        }
    }

    /// Whether a build may need the result of an action even though a cache has results of later instructions.
    private func demands(_ build: History.Build, _ action: Action, given cache: Cache) -> Bool {
        let uncached = repaired.union(builds.flatMap(history.uncachedInstructions))
        let needed = history.ancestry(of: target(of: build).instruction) { instruction in
            let definition = Definition(of: instruction, in: build, history)
            return !cache.definitions.contains(definition)
                || definition.revisions.keys.contains(where: uncached.contains)
        }
        guard !needed.contains(action.instruction) else { return true }
        // A cached result is of no use if this build has, or obtains, another result of a step that it was made from.
        return hasSeveralResults(
            within: needed.isEmpty && build.cacheFrom == nil ? [] : history.runs(neededBy: build.target))
    }

    private func hasSeveralResults(within runs: [History.Instruction]) -> Bool {
        let all = trace.executions.filter { execution in
            execution.round <= round && runs.contains { $0.id == execution.action.instruction }
        }
        return Dictionary(grouping: all, by: \.action).values.contains { Set($0.map(\.output)).count > 1 }
    }

    // MARK: Cache state after a round

    /// New results of these instructions may invalidate what was built on the earlier ones.
    private mutating func forget(resultsOnTopOf instructions: Set<Int>) {
        let above = history.instructions(onTopOf: instructions)
        local.actions = local.actions.filter { !above.contains($0.instruction) }
        local.definitions = local.definitions.filter { instructions.isDisjoint(with: $0.revisions.keys) }
        outputs = outputs.filter { local.definitions.contains($0.key) }
    }

    private mutating func record(_ evaluations: [Int: [BuildEvaluation]]) {
        let earlier = trace.executions.filter { $0.round < round }
        let repeated = executions.filter { execution in earlier.contains { $0.action == execution.action } }
        forget(resultsOnTopOf: Set(repeated.map(\.action.instruction)))
        // A bucket keeps the new run through a prune, and a build never mixes it with the one in a remote cache.
        if history.hasBucket {
            exported = exported.mapValues { distrusting($0, after: Set(repeated.map(\.action.instruction))) }
        }
        for build in builds where build.cacheFrom != nil {
            local.possible.formUnion(imported(by: build).possible.subtracting(superseded))
            outputs = [:]
        }
        local.possible.formUnion(executions.filter(\.hasSucceeded).map(\.id))
        // A step that was cancelled after its last write has no result; one whose output another step read has.
        let read = executions.flatMap(trace.dependencies).filter { $0.count == 1 }.joined()
        local.actions.formUnion(read.filter { $0.round == round }.map(\.action))
        let used = evaluations.compactMapValues { all in
            all.first.map { first in all.reduce(first.actions) { $0.intersection($1.actions) } }
        }
        for build in builds {
            guard let actions = used[build.id], case .succeeded(let output) = trace.outcomes[build.id] else { continue }
            local.actions.formUnion(executions.filter(\.hasSucceeded).map(\.action).filter(actions.contains))
            let uncached = history.uncachedInstructions(of: build)
            for old in earlier where uncached.contains(old.action.instruction) && actions.contains(old.action) {
                superseded.insert(old.id)
            }
            // Of concurrent builds, one may have replaced a result that the other used.
            guard builds.count == 1 || !hasSeveralResults(within: history.runs(neededBy: build.target)) else {
                continue
            }
            local.definitions.insert(target(of: build))
            outputs[target(of: build)] = output
        }
        // The trace does not show file operations, so a build may have used one that a concurrent build then replaced.
        for build in builds where builds.count > 1 {
            let runs = history.runs(neededBy: build.target).map(\.id)
            forget(resultsOnTopOf: Set(history.uncachedInstructions(of: build)).subtracting(runs))
        }
        for build in builds { if let actions = used[build.id] { export(build, actions) } }
        local.possible.subtract(superseded)
    }

    private mutating func export(_ build: History.Build, _ actions: Set<Action>) {
        guard let export = build.cacheTo else { return }
        let source = imported(by: build)
        var cache = Cache(possible: local.possible, definitions: [target(of: build)])
        // After a prune the builder may have the final result without the earlier ones.
        if actions.count == history.runs(neededBy: build.target).count,
            actions.isSubset(of: local.actions.union(source.actions))
        {
            let layers = history.layers(of: build.target).map(\.id)
            cache.actions = actions.filter { export.hasAllStages || layers.contains($0.instruction) }
            cache.definitions.formUnion(layers.map { Definition(of: $0, in: build, history) })
        }
        let concurrent = builds.filter { $0.id != build.id }
        exported[build.id] = distrusting(cache, after: repaired.union(concurrent.flatMap(history.uncachedInstructions)))
    }

    /// A builder may ignore the entries of a remote cache that predate a refresh of anything that they were made from.
    private func distrusting(_ cache: Cache, after refreshed: Set<Int>) -> Cache {
        var cache = cache
        cache.actions = cache.actions.filter {
            refreshed.isDisjoint(with: history.ancestry(of: $0.instruction) { _ in true })
        }
        cache.definitions = cache.definitions.filter { refreshed.isDisjoint(with: $0.revisions.keys) }
        return cache
    }
}
