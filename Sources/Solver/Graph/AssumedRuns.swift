package import CacheMap
package import ClusterModel
package import LLB

/// The runs that a cache hit derives from, for those of its ancestors that have no result in the live graph.
///
/// They keep each build on one run of every step (docs/dev/decisions/001-cache-invalidation.md). A cache hit skips its
/// ancestors, so the solver records which of their runs it relies on. A later hit that derives from other runs is a
/// miss. If such an ancestor is needed after all and yields another run, its dependents start over.
package struct AssumedRuns {
    private var runs: [(vertex: VertexID, id: Int64)] = []

    /// Fails if the vertex cannot use the record, because its builds rely on other runs or it needs more than a key.
    package init?(of record: FoundRecord, for id: VertexID, in solver: Solver) {
        guard let vertex = solver.live[id] else { return nil }
        if record.isKeyOnly {
            guard vertex.isSpeculative || vertex.key == nil && !vertex.isResultWanted else { return nil }
            // Only a vertex that takes its key from the record relies on the record's runs.
            guard vertex.key == nil else {
                self.init(of: Lineage(), for: id, in: solver)
                return
            }
        }
        let ancestry = LineageGraph(of: vertex, with: record.result, in: solver.live)
        let replaced = Set(ancestry.contradicts ? [] : ancestry.ancestors.map(\.id))
        self.init(of: record.lineage, for: id, in: solver, replacing: replaced)
    }

    /// Fails if the vertex cannot use a result of this lineage, because its builds rely on other runs.
    ///
    /// The results of the `replaced` ancestors are about to be replaced by those of the lineage (`LineageGraph`).
    package init?(of lineage: Lineage, for id: VertexID, in solver: Solver, replacing replaced: Set<VertexID> = []) {
        guard let vertex = solver.live[id] else { return nil }
        guard lineage.runs.contains(where: { $0.id != Lineage.Run.deterministic }) else { return }
        var (stack, seen) = (vertex.inputs.map(\.vertex), Set<VertexID>())
        while let next = stack.popLast() {
            guard seen.insert(next).inserted, let ancestor = solver.live[next], let key = ancestor.key else { continue }
            let run = lineage[key]
            // A step that the lineage does not name counts by content: its runs do not matter.
            guard run != nil || ancestor.vertex.operation.run(of: key, endedAt: 0) == nil else { continue }
            if let run, let assumed = ancestor.assumedRun {
                guard run.id == assumed else { return nil }
                continue
            }
            if let known = ancestor.result ?? ancestor.inferredResult, !replaced.contains(next) {
                guard known.lineage.agrees(with: lineage) else { return nil }
                if ancestor.result != nil { continue }
            }
            if let run, run.id != Lineage.Run.deterministic, ancestor.result == nil { runs.append((next, run.id)) }
            stack += ancestor.inputs.map(\.vertex)
        }
    }

    /// Records the runs in the live graph.
    func apply(in live: inout [VertexID: LiveVertex]) {
        for run in runs { live[run.vertex]?.assumedRun = run.id }
    }
}

extension LiveVertex {
    /// Returns the lineage of the inputs that count by key (`inherited`), and of those that count by content (`reads`).
    ///
    /// Only the vertex's alias, its definition key, depends on the runs of the latter. Their access mark is inherited
    /// all the same, because the files that were read may contain the secret.
    func inputLineages(in live: [VertexID: LiveVertex]) -> (inherited: Lineage, reads: Lineage) {
        var (inherited, reads) = ([Lineage](), [Lineage]())
        for (edge, dependency) in zip(inputs, dependencies) {
            guard let lineage = live[edge.vertex]?.result?.lineage else { continue }
            if dependency == .definition || key == definitionKey {
                inherited.append(lineage)
            } else {
                reads.append(lineage)
            }
        }
        var lineage = Lineage(merging: inherited)
        lineage.add(AccessMark(isSecret: isSecret, sources: Set(vertex.operation.privateProxies)))
        for read in reads { lineage.add(read.accessMark) }
        if reads.contains(where: \.lacksRoot) { lineage.lacksRoot = true }
        return (lineage, Lineage(merging: reads))
    }
}

extension ProxyNetwork {
    /// Begins the `rules` of a step whose requests a policy session judges, and may send to a URL with credentials.
    package static let sessionPrefix = "session "
}

extension Pb_Op {
    /// Whether it is a step that declares a secret or an SSH agent, even an optional one, or uses a policy session.
    package var usesSecrets: Bool {
        guard case .exec(let exec) = op else { return false }
        if case .judged(let rules) = exec.proxyNetwork, rules.hasPrefix(ProxyNetwork.sessionPrefix) { return true }
        return !exec.secretenv.isEmpty || exec.mounts.contains { $0.mountType == .secret || $0.mountType == .ssh }
    }

    /// The proxy URLs with credentials in a step's environment, which are not part of its cache key.
    package var privateProxies: [SourceID] {
        guard case .exec(let exec) = op, exec.meta.hasProxyEnv else { return [] }
        let proxy = exec.meta.proxyEnv
        return [proxy.httpProxy, proxy.httpsProxy, proxy.ftpProxy, proxy.allProxy, proxy.noProxy]
            .filter { $0.utf8.contains(UInt8(ascii: "@")) }.map(SourceID.proxy)
    }

    /// Returns the run that this operation adds to its inputs' lineage.
    ///
    /// Nil for sources and for operations that only stack layers. `time` is in Unix nanoseconds.
    package func run(of key: CacheKey, generation: Int64 = 0, endedAt time: Int64) -> Lineage.Run? {
        switch op {
        case .exec: Lineage.Run(key: key, generation: generation, id: time)
        case .file: Lineage.Run(key: key, generation: generation, id: Lineage.Run.deterministic)
        default: nil
        }
    }
}
