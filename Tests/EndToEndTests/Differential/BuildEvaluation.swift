/// One way to compute a build's target: a choice of one execution for each `RUN` that it needs.
struct BuildEvaluation {
    /// By instruction.
    private(set) var choices: [Int: Execution] = [:]
    /// The files of each stage so far.
    private var files: [Int: Files] = [:]

    var actions: Set<Action> { Set(choices.values.map(\.action)) }

    /// The evaluations that use only the given executions and produce `output`.
    ///
    /// Executions with the same action and output are not told apart.
    static func all(
        of build: History.Build, in history: History, using executions: [Execution], producing output: Files
    ) -> [BuildEvaluation] {
        let results = Dictionary(grouping: executions, by: \.action).mapValues { executions in
            Dictionary(grouping: executions, by: \.output).values.compactMap(\.last).sorted { $0.id < $1.id }
        }
        var evaluations = [BuildEvaluation()]
        for stage in history.stages(neededBy: build.target) {
            if case .stage(let base) = stage.base {
                for index in evaluations.indices { evaluations[index].files[stage.id] = evaluations[index].files[base] }
            }
            for instruction in stage.instructions {
                let revision = build.revision(of: instruction)
                evaluations = evaluations.flatMap { $0.applying(instruction, revision, in: stage.id, results) }
            }
        }
        return evaluations.filter { $0.files[build.target] == output }
    }

    private func applying(
        _ instruction: History.Instruction, _ revision: Int, in stage: Int, _ results: [Action: [Execution]]
    ) -> [BuildEvaluation] {
        var next = self
        let path = instruction.path
        switch instruction.operation {
        case .copyContext: next.files[stage, default: [:]][path] = "v\(revision)"
        case .copyStage(let source, let output?):
            next.files[stage, default: [:]][path] = files[source]?[History.Instruction.path(of: output)]
        case .copyStage(let source, nil):
            for (name, content) in files[source] ?? [:] { next.files[stage, default: [:]][path + "/" + name] = content }
        case .run:
            let action = Action(instruction: instruction.id, revision: revision, input: files[stage] ?? [:])
            return (results[action] ?? []).map { execution in
                next.choices[instruction.id] = execution
                next.files[stage, default: [:]][path] = execution.output
                return next
            }
        }
        return [next]
    }
}

/// An instruction with all its dependencies, as written in a build's Dockerfile and context.
///
/// A builder can look up a result by its definition without executing anything.
struct Definition: Hashable {
    let instruction: Int
    /// The revisions of the instruction and of all instructions that it depends on.
    let revisions: [Int: Int]

    init(of instruction: Int, in build: History.Build, _ history: History) {
        self.instruction = instruction
        let all = history.ancestry(of: instruction) { _ in true }
        revisions = Dictionary(uniqueKeysWithValues: all.map { ($0, build.revisions[$0] ?? 0) })
    }
}

extension History {
    /// The instructions whose results an instruction reads directly.
    func inputs(of id: Int) -> [Int] {
        guard let stage = stages.first(where: { $0.instructions.contains { $0.id == id } }) else { return [] }
        var inputs = layers(of: stage.id).prefix { $0.id != id }.suffix(1)
        if case .copyStage(let source, _) = instruction(id)?.operation { inputs += layers(of: source).suffix(1) }
        return inputs.map(\.id)
    }

    /// The instruction and all that it depends on, leaving out those that fail `isIncluded` and what only they need.
    func ancestry(of id: Int, where isIncluded: (Int) -> Bool) -> Set<Int> {
        var found: Set<Int> = []
        var pending = [id]
        while let next = pending.popLast() {
            if isIncluded(next), found.insert(next).inserted { pending += inputs(of: next) }
        }
        return found
    }

    /// The instructions that are among the given ones or whose layer lies on top of one of them.
    func instructions(onTopOf ids: Set<Int>) -> Set<Int> {
        Set(stages.flatMap { stage in layers(of: stage.id).map(\.id).drop { !ids.contains($0) } })
    }

    /// The instructions that a build executes regardless of the cache.
    func uncachedInstructions(of build: Build) -> Set<Int> {
        Set(stages(neededBy: build.target).filter { build.uncached.contains($0.id) }.flatMap(\.instructions).map(\.id))
    }
}
