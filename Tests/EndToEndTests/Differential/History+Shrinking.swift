extension History {
    /// Returns a smaller history that still fails: tries one simplification at a time and keeps those for which `fails`
    /// returns true, until none is left or `mayContinue` returns false.
    func shrunk(while mayContinue: () -> Bool, fails: (History) async throws -> Bool) async rethrows -> History {
        var smallest = self
        var hasShrunk = true
        while hasShrunk {
            hasShrunk = false
            var index = 0
            while mayContinue(), let candidate = smallest.simplifications.dropFirst(index).first {
                if try await fails(candidate) {
                    smallest = candidate
                    hasShrunk = true
                } else {
                    index += 1
                }
            }
        }
        return smallest
    }

    /// Valid histories that lack one element of this one, the largest reductions first.
    var simplifications: [History] {
        var changes: [(inout History) -> Void] = []
        for round in rounds.indices.reversed() { changes.append { $0.rounds.remove(at: round) } }
        for stage in stages.indices.reversed() { changes.append { $0.removeStage(at: stage) } }
        for round in rounds.indices where rounds[round].builds.count > 1 {
            for build in rounds[round].builds.indices { changes.append { $0.rounds[round].builds.remove(at: build) } }
        }
        for round in rounds.indices {
            for build in rounds[round].hostileBuilds.indices {
                changes.append { $0.rounds[round].hostileBuilds.remove(at: build) }
            }
        }
        for stage in stages.indices.reversed() {
            for (index, instruction) in stages[stage].instructions.enumerated().reversed() {
                changes.append { $0.stages[stage].instructions.remove(at: index) }
                guard case .run(let output, _?) = instruction.operation else { continue }
                changes.append { $0.stages[stage].instructions[index].operation = .run(output, nil) }
            }
        }
        for round in rounds.indices {
            changes.append { $0.rounds[round].prune = nil }
            changes.append { $0.rounds[round].bucketEvent = nil }
            changes.append { $0.rounds[round].freeze = nil }
            changes.append { $0.rounds[round].failing = [] }
            for build in rounds[round].builds.indices {
                changes.append { $0.rounds[round].builds[build].uncached = [] }
                changes.append { $0.rounds[round].builds[build].cacheFrom = nil }
                changes.append { $0.rounds[round].builds[build].cacheTo = nil }
                changes.append { $0.rounds[round].builds[build].revisions = [:] }
            }
        }
        return changes.compactMap { change in
            var history = self
            change(&history)
            history.removeDanglingReferences()
            return history == self || history.rounds.isEmpty ? nil : history
        }
    }

    /// Builds of the removed stage build the stage before it instead.
    private mutating func removeStage(at index: Int) {
        let removed = stages.remove(at: index)
        guard index > 0 else { return }
        for round in rounds.indices {
            for build in rounds[round].builds.indices where rounds[round].builds[build].target == removed.id {
                rounds[round].builds[build].target = stages[index - 1].id
            }
        }
    }

    private mutating func removeDanglingReferences() {
        var valid = History(stages: [], rounds: [])
        for var stage in stages {
            if case .stage(let base) = stage.base, valid.stage(base) == nil { stage.base = .image }
            stage.instructions.removeAll { instruction in
                guard case .copyStage(let source, let output) = instruction.operation else { return false }
                return !valid.layers(of: source).contains { output == nil || $0.id == output }
            }
            if !stage.instructions.isEmpty { valid.stages.append(stage) }
        }
        for var round in rounds {
            round.failing = round.failing.filter { valid.instruction($0) != nil }
            (round.builds, round.hostileBuilds) = (valid.repairing(round.builds), valid.repairing(round.hostileBuilds))
            if !round.builds.isEmpty { valid.rounds.append(round) }
        }
        self = valid
    }

    /// Returns the builds without their references to anything that this history lacks.
    private func repairing(_ new: [Build]) -> [Build] {
        new.filter { stage($0.target) != nil }.map { build in
            var build = build
            build.revisions = build.revisions.filter { instruction($0.key) != nil }
            build.placement = build.placement.filter { instruction($0.key) != nil }
            build.uncached = build.uncached.filter { stage($0) != nil }
            if !(builds + hostileBuilds).contains(where: { $0.id == build.cacheFrom && $0.cacheTo != nil }) {
                build.cacheFrom = nil
            }
            return build
        }
    }
}
