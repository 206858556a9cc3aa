internal import LLB

/// The dependency graph of a build's stages, including the images and contexts that steps refer to.
struct StageGraph {
    /// The stages in file order, then the images and contexts that steps refer to.
    var plans: [StagePlan] = []
    private(set) var stageCount = 0
    /// The index of the target stage.
    private(set) var target = 0
    /// Indices by lower-case name; the last of duplicate names wins.
    private var numbers: [String: Int] = [:]
    /// The paths that steps read from each plan.
    private var usedPaths: [Int: Set<String>] = [:]
    /// Whether the ONBUILD triggers of bases are dropped.
    var ignoresTriggers: Bool = false
    private let escape: Unicode.Scalar
    /// Whether stages that the target does not need are included.
    private let coversAllStages: Bool

    init(escape: Unicode.Scalar, coversAllStages: Bool) {
        self.escape = escape
        self.coversAllStages = coversAllStages
    }

    /// Creates a plan for every stage, then resolves the sources of their steps.
    mutating func add(_ stages: [Stage], _ reader: FromResolver, _ linter: inout Linter) throws(DockerfileError) {
        for (number, stage) in stages.enumerated() {
            do throws(DockerfileError) {
                var plan = try reader.plan(stage, number: number, &linter)
                plan.base = numbers[plan.baseName.lowercased()]
                plans.append(plan)
                if !stage.name.isEmpty { numbers[stage.name] = number }
            } catch { throw error.located(at: [stage.lines]) }
        }
        stageCount = plans.count
        for index in 0..<stageCount {
            for instruction in stages[index].instructions { try append(instruction, to: index, at: nil) }
        }
        // Step names omit the stage name if there is only one stage and it has no mounts or other sources.
        if plans.count == 1, !plans[0].steps.contains(where: \.instruction.hasMounts) { plans[0].displayName = "" }
    }

    /// Adds an instruction to a stage, at its end or at `position`, with its sources.
    private mutating func append(
        _ instruction: Instruction, to index: Int, at position: Int?
    ) throws(DockerfileError) {
        var sources: [StagePlan.StepSource] = []
        do throws(DockerfileError) {
            switch instruction.body {
            case .copy(let copy) where !copy.from.isEmpty: sources = [try source(copy.from, instruction)]
            case .run(let run):
                for text in run.mountTexts {
                    let name = try RunMount.sourceName(in: text)
                    sources.append(name.isEmpty ? .context : try source(name, instruction, allowsNumbers: false))
                }
            default: break
            }
        } catch { throw error.located(at: [instruction.lines]) }
        let step = StagePlan.Step(instruction: instruction, sources: sources, isTrigger: position != nil)
        plans[index].steps.insert(step, at: position ?? plans[index].steps.count)
    }

    private mutating func source(
        _ name: String, _ instruction: Instruction, allowsNumbers: Bool = true
    ) throws(DockerfileError) -> StagePlan.StepSource {
        guard (try? WordExpander.expand(name, options: .init(escape: escape)) { _ in nil })?.text == name else {
            throw DockerfileError(
                .invalidInstruction,
                "variable expansion is not supported for --from, define a new stage with FROM using ARG from global "
                    + "scope as a workaround")
        }
        if allowsNumbers, let number = Int(name) {
            guard (0..<stageCount).contains(number) else {
                throw DockerfileError(.stageNotFound, "invalid stage index \(number)")
            }
            return .plan(number)
        }
        if name.lowercased() == "scratch" { return .scratch }
        if let index = numbers[name.lowercased()] { return .plan(index) }
        let plan = StagePlan(
            baseName: name, name: "", displayName: "", isStage: false, original: instruction.original,
            lines: instruction.lines, variables: StageVariables(escape: escape))
        plans.append(plan)
        numbers[name.lowercased()] = plans.count - 1
        return .plan(plans.count - 1)
    }

    /// Selects the target by name or index; the last stage if `name` is empty.
    mutating func findTarget(_ name: String) throws(DockerfileError) {
        if name.isEmpty {
            target = stageCount - 1
        } else if let index = numbers[name.lowercased()], index < stageCount {
            target = index
        } else if let number = Int(name), (0..<stageCount).contains(number) {
            target = number
        } else {
            let names = plans[..<stageCount].map(\.name).filter { !$0.isEmpty }
            throw DockerfileError(
                .stageNotFound,
                "target stage \(GoText.quoted(name)) could not be found" + GoText.hint(for: name, among: names))
        }
    }

    /// Returns the target and all its dependencies.
    ///
    /// Throws for a dependency cycle.
    func reachable() throws(DockerfileError) -> Set<Int> {
        var found: Set<Int> = []
        var active: [Int] = []
        // Iterative depth-first search: a stage's marker is popped after all its dependencies.
        var stack: [(index: Int, isLeaving: Bool)] = [(target, false)]
        if coversAllStages { stack = (0..<stageCount).map { ($0, false) } }
        while let (index, isLeaving) = stack.popLast() {
            if isLeaving {
                active.removeLast()
                continue
            }
            if active.contains(index) {
                let plan = plans[index]
                let name = plan.displayName.isEmpty ? "stage-\(index)" : plan.displayName
                throw DockerfileError(
                    .invalidInstruction, "circular dependency detected on stage: \(name)", lines: [plan.lines])
            }
            guard found.insert(index).inserted else { continue }
            active.append(index)
            stack.append((index, true))
            for need in needs(of: index) { stack.append((need, false)) }
        }
        return found
    }

    private func needs(of index: Int) -> [Int] {
        var result = plans[index].base.map { [$0] } ?? []
        for step in plans[index].steps {
            for case .plan(let source) in step.sources { result.append(source) }
        }
        return result
    }

    /// Inserts the ONBUILD triggers of a loaded stage before its instructions, and counts its numbered steps.
    mutating func expandTriggers(_ index: Int) throws(DockerfileError) {
        let plan = plans[index]
        guard plan.isLoaded, plan.stepCount == 0 else { return }
        plans[index].triggers = []
        for (position, trigger) in plan.triggers.enumerated() where !ignoresTriggers && !plan.resets.contains(.onbuild)
        {
            try append(try triggered(trigger, plan), to: index, at: position)
        }
        let hasImage = plan.base == nil && plan.baseName != "scratch"
        plans[index].stepCount = (hasImage ? 1 : 0) + plans[index].steps.count { $0.instruction.isStep }
    }

    private func triggered(_ text: String, _ plan: StagePlan) throws(DockerfileError) -> Instruction {
        do throws(DockerfileError) {
            let read = try LineReader(text)
            guard read.instructions.count == 1, let raw = read.instructions.first else {
                throw DockerfileError(.syntax, "onbuild trigger should be a single expression")
            }
            var instruction = try InstructionParser(escape: read.directives.escape).instruction(raw)
            instruction.lines = plan.lines
            return instruction
        } catch {
            throw DockerfileError(
                .invalidInstruction, "failed to parse onbuild trigger \(GoText.quoted(text)): \(error.message)",
                lines: [plan.lines])
        }
    }

    // MARK: Used paths

    /// Records that `path` is read from a plan, at the base of its FROM chain, which may be a local directory.
    mutating func use(_ path: String, of index: Int) {
        var origin = index
        while let base = plans[origin].base { origin = base }
        usedPaths[origin, default: []].insert(path)
    }

    /// The local directories that replace plans, in plan order, with the paths that are read from each.
    var usedDirectories: [(source: DefinitionBuilder.Edge, paths: Set<String>)] {
        plans.enumerated().compactMap { index, plan in plan.localSource.map { ($0, usedPaths[index] ?? []) } }
    }
}
