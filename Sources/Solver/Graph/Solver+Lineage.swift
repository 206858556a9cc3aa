package import CacheMap
package import LLB

/// Keeps each build on one run of every step (docs/decisions/001-cache-invalidation.md).
///
/// A cache hit spares the steps above it, so the solver notes which of their runs the hit derives from. A later hit that
/// derives from other runs is a miss. If such a step is needed after all and gives another run, its dependents start over.
extension Solver {
    /// Whether a vertex can take a record without mixing two runs of a step.
    package func admits(_ record: FoundRecord, for id: VertexID) -> Bool { assumptions(of: record, for: id) != nil }

    /// Whether a vertex can take a result of that lineage without mixing two runs of a step.
    package func admits(_ lineage: Lineage, for id: VertexID) -> Bool {
        live[id].flatMap { assumptions(of: lineage, above: $0) } != nil
    }

    /// Notes that a vertex relies on these runs of the steps above it.
    mutating func assume(_ lineage: Lineage, above id: VertexID) {
        guard let vertex = live[id] else { return }
        for (ancestor, run) in assumptions(of: lineage, above: vertex) ?? [] { live[ancestor]?.assumedRun = run }
    }

    /// Notes the runs that a record relies on; returns false, and notes nothing, if the vertex cannot take it.
    mutating func assume(_ record: FoundRecord, for id: VertexID) -> Bool {
        guard let found = assumptions(of: record, for: id) else { return false }
        for (ancestor, run) in found { live[ancestor]?.assumedRun = run }
        return true
    }

    private func assumptions(of record: FoundRecord, for id: VertexID) -> [(VertexID, Int64)]? {
        guard let vertex = live[id] else { return nil }
        let descent = Descent(of: vertex, with: record.result, in: live)
        let replaced = Set(descent.contradicts ? [] : descent.ancestors.map(\.id))
        return assumptions(of: record.lineage, above: vertex, replacing: replaced)
    }

    /// The runs that a lineage names for ancestors without a result; nil if the graph already relies on other ones.
    ///
    /// The results of the `replaced` ancestors are about to be replaced by those of the lineage (`Descent`).
    private func assumptions(
        of lineage: Lineage, above vertex: LiveVertex, replacing replaced: Set<VertexID> = []
    ) -> [(VertexID, Int64)]? {
        guard lineage.runs.contains(where: { $0.id != Lineage.Run.deterministic }) else { return [] }
        var (stack, seen, found) = (vertex.inputs.map(\.vertex), Set<VertexID>(), [(VertexID, Int64)]())
        while let next = stack.popLast() {
            guard seen.insert(next).inserted, let ancestor = live[next], let key = ancestor.key else { continue }
            let run = lineage[key]
            // A step that the lineage does not name counts by content: its runs do not matter.
            guard run != nil || ancestor.vertex.run(of: key, endedAt: 0) == nil else { continue }
            if let run, let assumed = ancestor.assumedRun {
                guard run.id == assumed else { return nil }
                continue
            }
            if let known = ancestor.result ?? ancestor.traced, !replaced.contains(next) {
                guard known.lineage.agrees(with: lineage) else { return nil }
                if ancestor.result != nil { continue }
            }
            if let run, run.id != Lineage.Run.deterministic, ancestor.result == nil { found.append((next, run.id)) }
            stack += ancestor.inputs.map(\.vertex)
        }
        return found
    }

    /// The lineages of a vertex's inputs: of those that its canonical key names by key, and of those that it names by
    /// content.
    ///
    /// Only its alias, the definition key, depends on the runs of the latter.
    func inputLineages(of vertex: LiveVertex) -> (inherited: Lineage, reads: Lineage) {
        var (inherited, reads) = ([Lineage](), [Lineage]())
        for (edge, dependency) in zip(vertex.inputs, vertex.dependencies) {
            guard let lineage = live[edge.vertex]?.result?.lineage else { continue }
            if dependency == .definition || vertex.key == vertex.definitionKey {
                inherited.append(lineage)
            } else {
                reads.append(lineage)
            }
        }
        return (Lineage(merging: inherited), Lineage(merging: reads))
    }

    /// Whether a build has steps that ignore the cache, and so may have invalidated results.
    package func ignoresCache(_ build: BuildID) -> Bool {
        held[build]?.contains { live[$0]?.ignoresCache == true } ?? false
    }

    /// Applies invalidations to the live graph.
    ///
    /// After a refresh, running builds keep the results that they have, and later builds do not share their vertices. After
    /// a revocation, running builds make the results again.
    mutating func invalidated(_ invalidations: [Invalidation]) {
        let byKey = Dictionary(invalidations.map { ($0.key, $0) }) { $1 }
        guard live.values.contains(where: { $0.key.flatMap { byKey[$0] } != nil }) else { return }
        var isStale = false
        for id in order {
            guard let vertex = live[id], let key = vertex.key, let invalidation = byKey[key] else { continue }
            if let run = vertex.result?.lineage[key], run.generation >= invalidation.generation { continue }
            guard invalidation.holder == nil else {
                isStale = isStale || !vertex.ignoresCache || vertex.result != nil
                continue
            }
            forgetResult(of: id)
            live[id]?.traced = nil
            live[id]?.assumedRun = nil
            // A step that ignores the cache must not find its run again under the key of its build.
            live[id]?.resultsLost = max(1, vertex.resultsLost)
            forgetDescendants(of: id)
        }
        if isStale { epoch += 1 }
    }
}

extension Vertex {
    /// What this operation adds to the lineage of its inputs; nil for sources, and for operations that only stack layers.
    ///
    /// `time` is in Unix nanoseconds.
    package func run(of key: CacheKey, generation: Int64 = 0, endedAt time: Int64) -> Lineage.Run? {
        operation.run(of: key, generation: generation, endedAt: time)
    }
}

extension Pb_Op {
    /// See `Vertex.run(of:generation:endedAt:)`.
    package func run(of key: CacheKey, generation: Int64 = 0, endedAt time: Int64) -> Lineage.Run? {
        switch op {
        case .exec: Lineage.Run(key: key, generation: generation, id: time)
        case .file: Lineage.Run(key: key, generation: generation, id: Lineage.Run.deterministic)
        default: nil
        }
    }
}
