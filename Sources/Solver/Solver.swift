package import CacheMap
package import ClusterModel
package import LLB
package import OCI

/// A coordinator's live build graph, merged over all its builds.
///
/// It decides what to look up, digest and run, and when.
///
/// The solver works backwards from the requested edges and does the least work necessary: it tries definition keys,
/// then content keys, and runs only what misses both. Vertices with the same digest are shared between builds. It
/// performs no I/O: `handle` takes an event and returns effects in the order in which they must happen.
package struct Solver: Sendable {
    /// A vertex that loses this many executors fails its build, even if they drained or it was only queued there.
    ///
    /// The coordinator has a much lower limit for nodes that crash while the step runs.
    package static let executorsLostMax = 16
    /// The number of times that holders may fail to deliver a vertex's result.
    package static let resultsLostMax = 5
    /// The number of times that a lost result is looked up at other nodes.
    ///
    /// After that it is rebuilt, even if a node has a record.
    package static let lostResultLookupsMax = 1

    /// Builds that may share vertices.
    fileprivate struct SharingGroup: Sendable {
        var scope: CacheScope
        var epoch: Int
        var ttl: Int64?
    }

    struct Target: Sendable {
        var build: BuildID
        var requested: Edge
        var edge: LiveEdge
        var isLazy: Bool
    }

    var live: [VertexID: LiveVertex] = [:]
    /// The vertices of each build, in insertion order.
    var verticesByBuild: [BuildID: [VertexID]] = [:]
    /// The number of vertices so far.
    private var vertexCountEver = 0
    /// The number of requests so far; it changes whenever builds want more.
    package private(set) var requestCount = 0
    var targets: [Target] = []
    var failedBuilds: [BuildID] = []
    var queue: [VertexID] = []
    var effects: [SolverEffect] = []
    var segmentNodes: [SegmentID: PeerID] = [:]
    /// The number of live vertices in each segment.
    var segmentSizes: [SegmentID: Int] = [:]
    var segmentCount = 0
    /// For each scoped key that ignores the cache, the vertex that ran it or is running it.
    var uncachedRuns: [CacheKey: VertexID] = [:]
    var forecasts: [BuildID: BuildForecast] = [:]
    /// For each scope with running builds, the number of times that one of its live vertices was refreshed.
    ///
    /// Only builds that started in the same epoch share vertices.
    var epochs: [CacheScope: Int] = [:]
    private var groups: [BuildID: SharingGroup] = [:]
    /// For each build, the additional salt of the vertices that it has stopped sharing (`unshare`).
    private var ownSalts: [BuildID: [Digest: [String]]] = [:]
    var expiries: [BuildID: CacheExpiry] = [:]

    package init() {}

    /// The number of vertices that running builds hold.
    package var vertexCount: Int { live.count }

    /// The number of segments whose node is remembered.
    package var segmentCountHeld: Int { segmentNodes.count }

    /// All live vertices in insertion order, for rare operations.
    ///
    /// A dictionary's order would differ between runs.
    var order: [VertexID] { live.map { ($0.value.serial, $0.key) }.sorted { $0.0 < $1.0 }.map(\.1) }

    /// Returns the vertex with this id, as long as a build holds it.
    package func vertex(_ id: VertexID) -> Vertex? { live[id]?.vertex }

    /// Whether a step that ignores the cache reads this vertex directly.
    package func hasUncachedConsumer(_ id: VertexID) -> Bool {
        live[id]?.consumers.contains { live[$0]?.ignoresCache == true } ?? false
    }

    /// Returns the record and aliases of a build's vertex; nil until it has a result with all outputs.
    ///
    /// Also nil for the result of an ancestor scope, of which the build must not store a second record.
    package func completedRecord(_ digest: Digest, for build: BuildID) -> (record: FoundRecord, aliases: [CacheKey])? {
        for id in verticesByBuild[build] ?? [] where id.digest == digest {
            guard let vertex = live[id], let key = vertex.key, let result = vertex.result else { continue }
            guard vertex.vertex.isComplete(result), !vertex.isInherited else { return nil }
            return (
                FoundRecord(canonicalKey: key, result: result, reads: vertex.reads, scope: vertex.scope), vertex.aliases
            )
        }
        return nil
    }

    /// Returns the content digests of the inputs of a build's vertices, by vertex and then by input.
    package func contentDigests(for build: BuildID) -> [Digest: [Int: Digest]] {
        var digests: [Digest: [Int: Digest]] = [:]
        for id in verticesByBuild[build] ?? [] {
            if let found = live[id]?.contentDigests, !found.isEmpty { digests[id.digest] = found }
        }
        return digests
    }

    /// Returns the key of each vertex of a build, and its result, which may be lazy, if it was wanted.
    package func outcomes(for build: BuildID) -> [Digest: (key: CacheKey?, result: VertexResult?)] {
        var outcomes: [Digest: (key: CacheKey?, result: VertexResult?)] = [:]
        for id in verticesByBuild[build] ?? [] where outcomes[id.digest]?.result == nil {
            if let vertex = live[id] { outcomes[id.digest] = (vertex.key, vertex.anyResult) }
        }
        return outcomes
    }

    /// Returns a vertex's scope, and whether it or an ancestor declares a secret or an SSH agent.
    package func access(of id: VertexID) -> (scope: CacheScope, isSecret: Bool)? {
        live[id].map { ($0.scope, $0.isSecret) }
    }

    /// Returns the access mark of a vertex, of its result and of the files that it has read; not that of its sources.
    package func accessMark(of id: VertexID) -> AccessMark {
        guard let vertex = live[id], !vertex.isSecret else { return .secret }
        return vertex.reads.accessMark.union(vertex.result?.lineage.accessMark ?? AccessMark())
    }

    /// Returns the vertices of a build that declare a secret or an SSH agent, and their descendants.
    package func secretVertices(of build: BuildID) -> Set<Digest> {
        Set((verticesByBuild[build] ?? []).filter { live[$0]?.isSecret == true }.map(\.digest))
    }

    /// Returns the run of a vertex on which the cache hits of its descendants rely; empty if there is none.
    package func assumedRun(of id: VertexID) -> Lineage {
        guard let key = live[id]?.key, let run = live[id]?.assumedRun else { return Lineage() }
        return Lineage([Lineage.Run(key: key, id: run)])
    }

    /// Returns all runs that the results of a build derive from, or whose files they read.
    package func lineage(of build: BuildID) -> Lineage {
        var (runs, facts) = (Set<Lineage.Run>(), Lineage())
        for vertex in (verticesByBuild[build] ?? []).compactMap({ live[$0] }) {
            for var part in [vertex.reads, vertex.anyResult?.lineage ?? Lineage()] {
                runs.formUnion(part.runs)
                part.replaceRuns(with: [])
                facts = Lineage(merging: [facts, part])
            }
        }
        facts.replaceRuns(with: Array(runs))
        return facts
    }

    /// Returns the builds that hold a vertex, in the order in which they joined.
    package func builds(of id: VertexID) -> [BuildID] { live[id]?.builds ?? [] }

    package mutating func handle(_ event: SolverEvent) -> [SolverEffect] {
        effects = []
        switch event {
        case .requested(let build, let session, let graph, let edges, let scope, let isLazy):
            request(edges, of: graph, for: build, session: session, in: scope, isLazy: isLazy)
        case .expires(let build, let expiry): setExpiry(expiry, of: build)
        case .expected(let build, let seconds):
            if let vertices = verticesByBuild[build] {
                forecasts[build, default: .init()].expect(seconds, of: vertices, in: live)
            }
        case .timed(let id, let seconds): for build in builds(of: id) { forecasts[build]?.ran(id, seconds: seconds) }
        case .released(let build): release(build)
        case .secretSourceFound(let id): markSecret(id)
        case .sourceIdentified(let id, let key, let result): sourceIdentified(id, key, result)
        case .lookedUp(let id, let key, let record): lookedUp(id, key, record)
        case .remoteCacheHit(let id, let key, let hit): remoteCacheHit(id, key, hit, reads: hit.reads)
        case .described(let id, let key, let result): described(id, key, result)
        case .skipped(let id, let key, let reads): remoteCacheHit(id, key, nil, reads: reads)
        case .invalidated(let invalidations): invalidated(invalidations)
        case .resultsRevoked: for scope in Set(live.values.map(\.scope)) { epochs[scope, default: 0] += 1 }
        case .contentDigested(let id, let input, let digest):
            guard live[id]?.state == .digesting else { break }
            live[id]?.contentDigests[input] = digest
            queue.append(id)
        case .placed(let id, let node):
            guard case .running = live[id]?.state else { break }
            live[id]?.state = .running(on: node)
            if let segment = live[id]?.segment { segmentNodes[segment] = node }
        case .finished(let id, let result, let outcome): finished(id, result, outcome)
        case .failed(let id, let failure): fail(id, failure)
        case .overdue(let id): overdue(id)
        case .lost(let id, let node): lost(id, on: node)
        case .nodeLost(let node): nodeLost(node)
        case .refused(let id, let refusal): refused(id, refusal)
        case .unplaceable(let id, let reason): unplaceable(id, reason)
        case .inputLost(let id, let input): inputLost(id, input)
        case .mountWritesMissing(let id, let runs): mountWritesMissing(id, runs)
        case .resultLost(let build, let edge): resultLost(edge, of: build)
        }
        drain()
        return effects
    }

    private mutating func drain() {
        var next = 0
        while next < queue.count {
            step(queue[next])
            next += 1
        }
        queue.removeAll(keepingCapacity: true)
    }

    // MARK: Requests

    private mutating func request(
        _ edges: [Edge], of graph: DefinitionGraph, for build: BuildID, session: String, in scope: CacheScope,
        isLazy: Bool
    ) {
        failedBuilds.removeAll { $0 == build }
        requestCount += 1
        let group = groups[build] ?? SharingGroup(scope: scope, epoch: epochs[scope] ?? 0, ttl: expiries[build]?.ttl)
        groups[build] = group
        let needed = graph.reachable(from: edges)
        var ids: [Digest: VertexID] = [:]
        for vertex in graph.vertices where needed.contains(vertex.digest) {
            ids[vertex.digest] = merge(vertex, for: build, session: session, in: group, ids: ids)
        }
        for edge in edges {
            guard let id = ids[edge.vertex] else { continue }
            let output = LiveEdge(vertex: id, output: edge.output)
            targets.append(Target(build: build, requested: edge, edge: output, isLazy: isLazy))
            live[id]?.isTarget = true
            if !isLazy { addReader(to: [output]) }
            demandResult(id, lazily: isLazy)
            fulfil(id)
        }
    }

    /// Adds a vertex to the live graph, or the build to the vertex that is there.
    private mutating func merge(
        _ vertex: Vertex, for build: BuildID, session: String, in group: SharingGroup, ids: [Digest: VertexID]
    ) -> VertexID {
        let inputs = vertex.inputs.compactMap { edge in
            ids[edge.vertex].map { LiveEdge(vertex: $0, output: edge.output) }
        }
        precondition(
            inputs.count == vertex.inputs.count,
            "\(vertex.digest) comes before its inputs: \(inputs.count) of \(vertex.inputs.count) are there")
        let own = ownSalts[build]?[vertex.digest] ?? []
        let id = VertexID(
            digest: vertex.digest, salts: own + vertex.salts(inputs: inputs, session: session, group: group))
        add(vertex, as: id, inputs: inputs, for: build, in: group.scope)
        return id
    }

    private mutating func add(
        _ vertex: Vertex, as id: VertexID, inputs: [LiveEdge], for build: BuildID, in scope: CacheScope
    ) {
        if live[id] == nil {
            vertexCountEver += 1
            live[id] = LiveVertex(
                id: id, vertex: vertex, inputs: inputs, dependencies: InputDependency.all(of: vertex),
                ignoresCache: vertex.metadata.ignoreCache, scope: scope,
                isSecret: vertex.operation.usesSecrets || inputs.contains { live[$0.vertex]?.isSecret == true },
                serial: vertexCountEver)
            // Only this loop adds the vertex, so if it is already a consumer, it is the last one.
            for input in inputs where live[input.vertex]?.consumers.last != id {
                live[input.vertex]?.consumers.append(id)
            }
            if !vertex.stacksLayers { addReader(to: inputs) }
        } else if case .failed = live[id]?.state {
            restart(id)
            live[id]?.excluded = []
            live[id]?.refusals = []
            live[id]?.skipsOptionalDevices = false
            live[id]?.failedHolders = []
            live[id]?.resultsLost = 0
            live[id]?.mountRepairs = 0
            live[id]?.ignoresRemoteCache = false
            live[id]?.fallback = nil
            // Consumers that wanted its result before the failure stay live as long as the failed build does.
            wakeConsumers(of: id)
        }
        if live[id]?.builds.contains(build) == false {
            if live[id]?.builds.isEmpty == false { effects.append(.joined(id, build: build)) }
            live[id]?.builds.append(build)
            verticesByBuild[build, default: []].append(id)
        }
    }

    /// Replaces a vertex and its descendants by new ones for these builds, if other builds hold it too.
    ///
    /// The other builds keep their results and their running steps.
    ///
    /// - Returns: the vertex that the builds hold now.
    mutating func unshare(_ id: VertexID, for builds: [BuildID]) -> VertexID {
        guard let root = live[id], !root.builds.allSatisfy(builds.contains) else { return id }
        requestCount += 1
        let salt = "own:\(requestCount)"
        let originals = ([root] + reachable(from: [id], \.consumers)).sorted { $0.serial < $1.serial }
        var copies: [VertexID: VertexID] = [:]
        for original in originals where original.builds.contains(where: builds.contains) {
            let copy = VertexID(digest: original.id.digest, salts: [original.id.salt, salt])
            copies[original.id] = copy
            let inputs = original.inputs.map { LiveEdge(vertex: copies[$0.vertex] ?? $0.vertex, output: $0.output) }
            for build in original.builds where builds.contains(build) {
                add(original.vertex, as: copy, inputs: inputs, for: build, in: original.scope)
                forecasts[build]?.replace(original.id, with: copy)
                effects.append(.left(original.id, build: build))
            }
            live[copy]?.inherit(from: original)
        }
        for index in targets.indices where builds.contains(targets[index].build) {
            guard let copy = copies[targets[index].edge.vertex] else { continue }
            targets[index].edge.vertex = copy
            live[copy]?.isTarget = true
            demandResult(copy, lazily: targets[index].isLazy)
        }
        for build in builds {
            ownSalts[build, default: [:]][id.digest, default: []].append(salt)
            verticesByBuild[build]?.removeAll { copies[$0] != nil }
            leave(originals.filter { $0.builds.contains(build) }.map(\.id), build)
        }
        return copies[id] ?? id
    }

    private mutating func release(_ build: BuildID) {
        targets.removeAll { $0.build == build }
        failedBuilds.removeAll { $0 == build }
        forecasts[build] = nil
        expiries[build] = nil
        ownSalts[build] = nil
        if let scope = groups.removeValue(forKey: build)?.scope, !groups.values.contains(where: { $0.scope == scope }) {
            epochs[scope] = nil
        }
        leave(verticesByBuild.removeValue(forKey: build) ?? [], build)
    }

    /// Removes a build from vertices, and the vertices that no other build holds.
    private mutating func leave(_ mine: [VertexID], _ build: BuildID) {
        for id in mine {
            precondition(
                live[id]?.builds.contains(build) == true, "build \(build) holds \(id.digest), which is not its own")
            live[id]?.builds.removeAll { $0 == build }
            live[id]?.deliveredTo.removeAll { $0 == build }
        }
        let orphans = mine.filter { live[$0]?.builds.isEmpty == true }
        guard !orphans.isEmpty else { return }
        let gone = Set(orphans)
        var affectedInputs: Set<VertexID> = []
        for id in orphans {
            guard let vertex = live.removeValue(forKey: id) else { continue }
            switch vertex.state {
            case .running, .identifying, .lookingUp, .describing, .digesting: effects.append(.cancel(id))
            default: break
            }
            affectedInputs.formUnion(vertex.inputs.map(\.vertex).filter { !gone.contains($0) })
            if let segment = vertex.segment { leave(segment) }
            // Builds that joined a waiting duplicate later do not hold this vertex, so the duplicate runs itself.
            wake(duplicates: vertex.duplicates)
        }
        for id in affectedInputs { live[id]?.consumers.removeAll(where: gone.contains) }
        uncachedRuns = uncachedRuns.filter { !gone.contains($0.value) }
    }

    /// Removes a vertex from its segment, and the segment with its last vertex.
    private mutating func leave(_ segment: SegmentID) {
        let size = segmentSizes[segment] ?? 0
        precondition(size > 0, "a vertex leaves segment \(segment.number), which has \(size)")
        segmentSizes[segment] = size > 1 ? size - 1 : nil
        if size == 1 { segmentNodes[segment] = nil }
    }
}

extension Vertex {
    /// Returns the salts that keep a vertex and its descendants apart from equal ones.
    ///
    /// A client's directory belongs to the session that its source names, so its digest identifies it. A source that
    /// names no session belongs to the requesting build's session, as does one that uses a client's credentials. Work
    /// that ignores the cache is shared only with other builds that ignore it.
    ///
    /// As in BuildKit, `local.unique` also identifies a directory: a build whose graph includes the result of another
    /// running build joins that build's vertex instead of reading a directory of the same name from its own client.
    fileprivate func salts(inputs: [LiveEdge], session: String, group: Solver.SharingGroup) -> Set<String> {
        var marks: Set<String> = inputs.isEmpty && group.epoch > 0 ? ["epoch:\(group.epoch)"] : []
        if inputs.isEmpty, !group.scope.isRoot { marks.insert("scope:" + group.scope.path) }
        if inputs.isEmpty, let ttl = group.ttl { marks.insert("ttl:\(ttl)") }
        for input in inputs where !input.vertex.salt.isEmpty { marks.insert(input.vertex.salt) }
        if metadata.ignoreCache { marks.insert("uncached") }
        if case .source(let source) = operation.op,
            !source.identifier.hasPrefix("docker-image://"), SourceSession(of: source) == nil,
            !source.identifier.hasPrefix("local://") || source.attrs["local.unique", default: ""].isEmpty
        {
            // The client chooses the name, which must not pass for a further line of the salt.
            marks.insert("session:" + session.debugDescription)
        }
        return marks
    }
}

extension VertexID {
    fileprivate init(digest: Digest, salts: [String]) {
        let lines = salts.count > 1 ? Set(salts.flatMap { $0.split(separator: "\n") }).sorted().map(String.init) : salts
        self.init(digest: digest, salt: lines.joined(separator: "\n"))
    }
}

extension DefinitionGraph {
    /// Returns the vertices that are needed to produce these edges.
    fileprivate func reachable(from edges: [Edge]) -> Set<Digest> {
        var seen: Set<Digest> = []
        var stack = edges.map(\.vertex)
        while let next = stack.popLast() {
            guard seen.insert(next).inserted, let vertex = vertex(next) else { continue }
            stack += vertex.inputs.map(\.vertex)
        }
        return seen
    }
}
