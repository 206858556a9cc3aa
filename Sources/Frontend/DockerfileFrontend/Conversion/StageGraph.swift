internal import LLB

/// The stages of a build, the images and contexts that their steps name, and what of all this the target needs.
struct StageGraph {
    /// Stages in the order of the file, then the images and contexts that steps name.
    var plans: [StagePlan] = []
    private(set) var stageCount = 0
    /// Number of the stage that is built.
    private(set) var target = 0
    /// By name in lower case; of stages with the same name the last one.
    private var numbers: [String: Int] = [:]
    /// What is read of each plan's tree.
    private var usedPaths: [Int: Set<String>] = [:]
    private let escape: Unicode.Scalar
    /// Whether stages count that the target does not need.
    private let coversAllStages: Bool

    init(escape: Unicode.Scalar, coversAllStages: Bool) {
        self.escape = escape
        self.coversAllStages = coversAllStages
    }

    /// Makes a plan of every stage, then finds out where the files of their steps come from.
    mutating func add(_ stages: [Stage], _ reader: FromResolver, _ linter: inout Linter) throws(DockerfileError) {
        for (number, stage) in stages.enumerated() {
            do throws(DockerfileError) {
                var plan = try reader.plan(stage, number: number, &linter)
                if let base = numbers[plan.baseName.lowercased()] { plan.base = base }
                plans.append(plan)
                if !stage.name.isEmpty { numbers[stage.name] = number }
            } catch { throw error.located(at: [stage.lines]) }
        }
        stageCount = plans.count
        for index in 0..<stageCount {
            for instruction in stages[index].instructions { try append(instruction, to: index, at: nil) }
        }
        // A lone stage has no name in vertex names; what its steps take files from counts as one more, as does a mount.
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
            lines: instruction.lines, escape: escape)
        plans.append(plan)
        numbers[name.lowercased()] = plans.count - 1
        return .plan(plans.count - 1)
    }

    /// Finds the stage that the client names, by name or number; the last one when it names none.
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

    /// Everything that the target needs.
    ///
    /// Throws when stages need each other.
    func reachable() throws(DockerfileError) -> Set<Int> {
        var found: Set<Int> = []
        var active: [Int] = []
        // Iterative depth-first search: a stage is left when the marker below its needs comes up.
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

    /// Puts the triggers of a loaded stage before its instructions and counts its numbered steps.
    mutating func expandTriggers(_ index: Int) throws(DockerfileError) {
        let plan = plans[index]
        guard plan.isLoaded, plan.stepCount == 0 else { return }
        plans[index].triggers = []
        for (position, trigger) in plan.triggers.enumerated() {
            try append(try triggered(trigger, plan), to: index, at: position)
        }
        let hasImage = plan.base == nil && plan.baseName != "scratch"
        plans[index].stepCount = (hasImage ? 1 : 0) + plans[index].steps.count { $0.instruction.isStep }
    }

    private func triggered(_ text: String, _ plan: StagePlan) throws(DockerfileError) -> Instruction {
        do throws(DockerfileError) {
            let read = try LineReader.read(Array(text.utf8))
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

    // MARK: Paths that are read

    /// Notes what is read of a plan's tree, at the stage that has it from a client's directory.
    mutating func use(_ path: String, of index: Int) {
        var origin = index
        while let base = plans[origin].base { origin = base }
        usedPaths[origin, default: []].insert(path)
    }

    /// The directories of the client that stand for plans, in the plans' order, each with the paths that are read of it.
    var usedDirectories: [(source: DefinitionBuilder.Edge, paths: Set<String>)] {
        plans.enumerated().compactMap { index, plan in plan.localSource.map { ($0, usedPaths[index] ?? []) } }
    }
}
