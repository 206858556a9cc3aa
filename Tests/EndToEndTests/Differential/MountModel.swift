/// The model of cache mounts (docs/dev/decisions/002-cache-mounts.md): checks what each execution found in its mount.
struct MountModel {
    private typealias Sharing = History.MountUse.Sharing

    private struct Mount {
        /// Executions whose writes every step of a later round must see.
        var durable: Set<Int> = []
        /// Writes of earlier rounds than this may be gone.
        var keptSince = 0
        /// Writes of earlier rounds than this must be gone.
        var clearedIn = 0
        /// Whether the mount may have several branches, any of which a step can get.
        var hasForked = false
        var mayHaveLostWrites = false
    }

    private let history: History
    private let trace: Trace
    private var mounts: [Sharing: Mount] = [:]

    init(history: History, trace: Trace) {
        self.history = history
        self.trace = trace
    }

    /// Returns the instructions that may have run again because a later one needed their writes.
    mutating func check(round: Int) throws(Violation) -> Set<Int> {
        for sharing in Sharing.allCases { try check(sharing, round: round) }
        let needed = history.rounds[round].builds.flatMap { history.runs(neededBy: $0.target) }
        let repaired = trace.executions.filter { execution in
            guard execution.round == round, let sharing = use(execution)?.sharing, let mount = mounts[sharing],
                mount.hasForked || mount.mayHaveLostWrites,
                trace.executions[..<execution.id].contains(where: {
                    $0.action.instruction == execution.action.instruction
                })
            else { return false }
            return needed.contains {
                $0.mount?.sharing == sharing && $0.id != execution.action.instruction
                    && history.ancestry(of: $0.id) { _ in true }.contains(execution.action.instruction)
            }
        }
        return Set(repaired.map(\.action.instruction))
    }

    private func use(_ execution: Execution) -> History.MountUse? {
        history.instruction(execution.action.instruction)?.mount
    }

    private mutating func check(_ sharing: Sharing, round: Int) throws(Violation) {
        let builds = history.rounds[round].builds
        let all = trace.executions.filter { $0.round == round }
        let users = all.filter { use($0)?.sharing == sharing }
        let failures = all.filter(\.fails)
        let isCleared = builds.flatMap(history.uncachedInstructions).contains {
            history.instruction($0)?.mount?.sharing == sharing
        }
        var mount = mounts[sharing] ?? Mount()
        defer { mounts[sharing] = mount }
        if history.rounds[round].prune != nil || isCleared { (mount.durable, mount.keptSince) = ([], round) }
        // After a loss, a step still finds the writes of the cached steps that it depends on.
        if history.hasBucketLoss(in: round) { mount.durable = [] }
        if history.hasBucketFault(in: round) { mount.keptSince = round }
        if mount.keptSince > 0 || history.hasBucketLoss(in: round) { mount.mayHaveLostWrites = true }
        let nodes = Set(users.map { builds[0].placement[$0.action.instruction] })
        let areSeparated = !areOrdered(users) && (sharing == .private || nodes.count > 1)
        // A step waits only three seconds for the node of a branch.
        let isHolderSilent = history.rounds[round].freeze.map { $0.duration > .seconds(2) } ?? false
        if builds.count > 1 && users.count > 1 || areSeparated || isHolderSilent && !users.isEmpty
            || sharing == .private && !failures.isEmpty
        {
            mount.hasForked = true
        }
        if isCleared, builds.count > 1 || !failures.isEmpty {
            // The mount is cleared at an unknown moment of this round, if at all.
            (mount.keptSince, mount.mayHaveLostWrites) = (round + 1, true)
            return
        }
        if isCleared { mount.clearedIn = round }
        for user in users {
            try checkIsCleared(mount, for: user)
            let isExclusive = sharing == .locked && failures.isEmpty && !mount.hasForked
            let predecessors = isExclusive ? users.filter { $0.id < user.id } : []
            if let other = predecessors.first(where: { !$0.ended(before: user) }) {
                throw violation(user, "has the locked mount at the same time as e\(other.id)")
            }
            try checkHasOneHistory(user)
            try checkWrites(mount, plus: predecessors, areSeenBy: user)
        }
        // A build waits for its failing step and that step's inputs, but not for the steps that it cancels.
        let awaited = failures.isEmpty ? users : failures.count == 1 ? failures + certainDependencies(failures[0]) : []
        mount.durable.formUnion(awaited.filter { users.contains($0) && $0.end != nil }.map(\.id))
    }

    private func violation(_ execution: Execution, _ detail: String) -> Violation {
        Violation(
            requirement: .mounts, round: execution.round,
            detail: "e\(execution.id) (i\(execution.action.instruction)) \(detail)")
    }

    private func certainDependencies(_ execution: Execution) -> [Execution] {
        trace.dependencies(of: execution).filter { $0.count == 1 }.map { $0[0] }
    }

    /// Whether each of the executions of one build depends on the one before it.
    private func areOrdered(_ executions: [Execution]) -> Bool {
        zip(executions, executions.dropFirst()).allSatisfy { earlier, later in
            history.ancestry(of: later.action.instruction) { _ in true }.contains(earlier.action.instruction)
        }
    }

    private func checkIsCleared(_ mount: Mount, for reader: Execution) throws(Violation) {
        for writer in reader.mount.values.sorted() {
            guard writer < reader.id, use(trace.executions[writer])?.sharing == use(reader)?.sharing else {
                throw violation(reader, "finds a file of e\(writer), which did not use this mount")
            }
            if trace.executions[writer].round < mount.clearedIn {
                throw violation(reader, "finds a file of e\(writer) after --no-cache cleared the mount")
            }
        }
    }

    /// The writers that a step finds have run in one directory, or in exact copies of it.
    private func checkHasOneHistory(_ reader: Execution) throws(Violation) {
        let writers = trace.executions[..<reader.id].filter { reader.mount[$0.marker] != nil }
        for later in writers {
            for earlier in trace.executions[..<later.id]
            where earlier.round < later.round && earlier.ended(before: later) {
                guard (later.mount[earlier.marker] == nil) != (reader.mount[earlier.marker] == nil) else { continue }
                throw violation(reader, "finds the files of e\(later.id), but disagrees with it about e\(earlier.id)")
            }
        }
    }

    private func checkWrites(_ mount: Mount, plus others: [Execution], areSeenBy reader: Execution) throws(Violation) {
        let earlier = trace.executions[..<reader.id].filter { use($0)?.sharing == use(reader)?.sharing }
        var required = mount.hasForked ? [] : earlier.filter { mount.durable.contains($0.id) } + others
        // A result from a remote cache names no writes.
        let hasImports = history.rounds[...reader.round].contains { $0.builds.contains { $0.cacheFrom != nil } }
        for group in trace.dependencies(of: reader)
        where group.allSatisfy({
            earlier.contains($0) && (!hasImports || $0.round >= mount.keptSince && !mount.hasForked)
        }) {
            required.append(group.last { reader.mount[$0.marker] != nil } ?? group[0])
        }
        for writer in required {
            guard reader.mount[writer.marker] != nil else {
                throw violation(reader, "does not find the files that e\(writer.id) wrote to the mount")
            }
        }
        // A file has the content of a step that no required step overwrote afterwards. A step writes its marker last.
        for file in Set(required.compactMap { use($0)?.file }).sorted() {
            let current = earlier.filter { writer in
                use(writer)?.file == file
                    && !required.contains { use($0)?.file == file && $0.mount[writer.marker] != nil }
            }
            guard current.contains(where: { reader.mount[file] == (use($0)?.deletes == true ? nil : $0.id) }) else {
                let found = reader.mount[file].map { "as e\($0) wrote it" } ?? "absent"
                throw violation(reader, "finds \(file) \(found), but \(current.map { "e\($0.id)" }) changed it later")
            }
        }
    }
}
