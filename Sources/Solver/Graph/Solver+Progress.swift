internal import CacheMap
internal import ClusterModel
internal import LLB
internal import OCI
internal import Transfer

/// Advances a vertex through its states: keys, cache lookups, content digests and the run.
extension Solver {
    mutating func demandKey(_ id: VertexID) {
        guard live[id]?.isKeyWanted == false, live[id]?.key == nil else { return }
        live[id]?.isKeyWanted = true
        queue.append(id)
    }

    mutating func demandResult(_ id: VertexID, speculatively: Bool = false, lazily: Bool = false) {
        if lazily || speculatively {
            guard live[id]?.lazyResult == nil else { return }
        } else if live[id]?.isRead == false {
            live[id]?.isRead = true
            // A merge that waits for lazy inputs now needs their files.
            live[id]?.inputAwaited = nil
            if live[id]?.state == .awaitingInputs, live[id]?.isResultWanted == true { queue.append(id) }
        }
        if !speculatively { live[id]?.isSpeculative = false }
        guard live[id]?.isResultWanted == false, live[id]?.result == nil else { return }
        live[id]?.isSpeculative = speculatively
        live[id]?.isResultWanted = true
        queue.append(id)
    }

    /// Moves the vertex to a state from which `step` continues.
    mutating func resume(_ id: VertexID, in state: LiveVertex.State) {
        live[id]?.state = state
        queue.append(id)
    }

    mutating func wakeConsumers(of id: VertexID) {
        queue += live[id]?.consumers ?? []
    }

    mutating func step(_ id: VertexID) {
        guard let vertex = live[id], vertex.isWanted else { return }
        switch vertex.state {
        case .idle: identify(vertex)
        case .awaitingContent: digestContent(of: vertex)
        case .digesting: keyByContent(vertex)
        case .keyed:
            guard vertex.isResultWanted, let key = vertex.key else { return }
            lookUp(id, key)
        case .awaitingInputs: runIfReady(vertex)
        case .identifying, .lookingUp, .describing, .awaitingDuplicate, .running, .done, .failed: break
        }
    }

    mutating func identify(_ vertex: LiveVertex) {
        let id = vertex.id
        demandInputsOfUncached(vertex)
        guard !vertex.isSource else {
            live[id]?.state = .identifying
            effects.append(.identifySource(id))
            return
        }
        guard let terms = definitionTerms(of: vertex) else { return }
        let key = CacheKeyDerivation.definitionKey(of: vertex.vertex, inputs: terms)
        live[id]?.definitionKey = key
        if !vertex.dependsOnContent {
            live[id]?.key = key
            wakeConsumers(of: id)
        }
        if vertex.ignoresCache {
            resume(id, in: vertex.dependsOnContent ? .awaitingContent : .awaitingInputs)
        } else if vertex.ignoresDefinitionKey {
            resume(id, in: .awaitingContent)
            startBranches(below: id)
        } else if vertex.dependsOnContent || vertex.isResultWanted {
            lookUp(id, key)
        } else {
            live[id]?.state = .keyed
        }
    }

    /// Demands all inputs of a wanted vertex that ignores the cache, since no cache hit can make them unnecessary.
    ///
    /// Without this, each branch of the build would wait for the content key of the previous one.
    private mutating func demandInputsOfUncached(_ vertex: LiveVertex) {
        guard vertex.ignoresCache, vertex.isResultWanted else { return }
        let isLazy = vertex.mayBeLazy && vertex.vertex.stacksLayers
        for input in vertex.inputs { demandResult(input.vertex, lazily: isLazy) }
    }

    mutating func lookUp(_ id: VertexID, _ key: CacheKey) {
        precondition(live[id]?.ignoresCache == false, "\(id.digest) ignores the cache and looks up \(key)")
        live[id]?.state = .lookingUp(key)
        effects.append(.lookUp(id, key: key))
    }

    /// Returns the terms of the definition key, or demands the missing input keys and returns nil.
    ///
    /// Each input is checked once, however often the vertex is woken.
    mutating func definitionTerms(of vertex: LiveVertex) -> [CacheKeyDerivation.InputTerm]? {
        var known = vertex.inputsKeyed
        // Descendants of a step that ignores the cache are not looked up until it has run, because existing records
        // derive from older runs.
        let mustRun = { (input: LiveVertex?) in
            !vertex.ignoresCache && input?.ignoresCache == true && input?.result == nil
        }
        while known < vertex.inputs.count, let input = live[vertex.inputs[known].vertex], input.key != nil,
            !mustRun(input)
        {
            known += 1
        }
        live[vertex.id]?.inputsKeyed = known
        guard known == vertex.inputs.count else {
            for input in vertex.hasDemandedKeys ? vertex.inputs[known...known] : vertex.inputs[...] {
                if mustRun(live[input.vertex]) { demandResult(input.vertex) } else { demandKey(input.vertex) }
            }
            live[vertex.id]?.hasDemandedKeys = true
            return nil
        }
        return vertex.inputs.compactMap { input in
            live[input.vertex]?.key.map { .key($0, output: input.output) }
        }
    }

    mutating func digestContent(of vertex: LiveVertex) {
        demandInputsOfUncached(vertex)
        var found: [(Int, Assignment.Input, [ContentSelection])] = []
        for (index, dependency) in vertex.dependencies.enumerated() {
            guard case .content(let selections) = dependency else { continue }
            let edge = vertex.inputs[index]
            guard let input = available(edge) else {
                if live[edge.vertex]?.result != nil, !rerunIfOutputMissing(edge) {
                    return fail(vertex.id, edge.missing)
                }
                demandResult(edge.vertex)
                continue
            }
            found.append((index, input, selections))
        }
        guard found.count == vertex.dependencies.count(where: { $0 != .definition }) else { return }
        live[vertex.id]?.state = .digesting
        recordInputVersions(of: vertex)
        let reads = vertex.inputLineages(in: live).reads
        live[vertex.id]?.reads = reads
        live[vertex.id]?.contentDigests = [:]
        effects += found.map { .digestContent(vertex.id, input: $0.0, $0.1, $0.2) }
    }

    mutating func keyByContent(_ vertex: LiveVertex) {
        var terms: [CacheKeyDerivation.InputTerm] = []
        for (index, dependency) in vertex.dependencies.enumerated() {
            if case .content = dependency {
                guard let digest = vertex.contentDigests[index] else { return }
                terms.append(.content(digest))
            } else {
                guard let key = live[vertex.inputs[index].vertex]?.key else { return }
                terms.append(.key(key, output: vertex.inputs[index].output))
            }
        }
        let key = CacheKeyDerivation.contentKey(of: vertex.vertex, inputs: terms)
        live[vertex.id]?.key = key
        wakeConsumers(of: vertex.id)
        if vertex.ignoresCache {
            resume(vertex.id, in: .awaitingInputs)
        } else if vertex.isResultWanted {
            lookUp(vertex.id, key)
        } else {
            live[vertex.id]?.state = .keyed
        }
    }

    func available(_ edge: LiveEdge) -> Assignment.Input? { live[edge.vertex]?.result?.input(edge.output) }

    mutating func runIfReady(_ vertex: LiveVertex) {
        guard vertex.isResultWanted, let key = vertex.key else { return }
        if let result = vertex.recoverableResult, !vertex.mustRerun {
            return settle(vertex.id, result, result.holders.first.map { .cached(at: $0) })
        }
        guard !solveLazily(vertex, key) else { return }
        if let awaited = vertex.inputAwaited.flatMap({ live[vertex.inputs[$0].vertex] }), awaited.result == nil,
            awaited.isResultWanted
        {
            return
        }
        live[vertex.id]?.inputAwaited = nil
        var inputs: [Assignment.Input] = []
        for (index, edge) in vertex.inputs.enumerated() {
            if let result = live[edge.vertex]?.result, result.tree(of: edge) == nil, !rerunIfOutputMissing(edge) {
                fail(vertex.id, edge.missing)
                return
            }
            guard let input = available(edge) else {
                demandResult(edge.vertex)
                // Keep the last one, because results tend to arrive in input order.
                live[vertex.id]?.inputAwaited = index
                continue
            }
            inputs.append(input)
        }
        guard inputs.count == vertex.inputs.count, !mergeWithDuplicate(vertex, key) else { return }
        precondition(vertex.result == nil, "\(vertex.id.digest) has a result and runs")
        let joined = vertex.segment ?? segmentToJoin(vertex)
        if joined == nil { segmentCount += 1 }
        let segment = joined ?? SegmentID(number: segmentCount)
        if vertex.segment == nil { segmentSizes[segment, default: 0] += 1 }
        live[vertex.id]?.segment = segment
        live[vertex.id]?.state = .running(on: nil)
        recordInputVersions(of: vertex)
        let rest = restOfSegment(from: vertex.id)
        let (lineage, reads) = vertex.inputLineages(in: live)
        effects.append(
            .run(
                Assignment(
                    vertex: vertex.id, segment: segment, key: key, aliases: vertex.aliases, inputs: inputs,
                    node: segmentNodes[segment], excluded: vertex.excluded, rest: rest,
                    secondaryInputs: rest.dropFirst().flatMap { live[$0]?.secondaryEdges ?? [] }.compactMap(available),
                    ignoresCache: vertex.ignoresCache || vertex.mustRerun
                        || vertex.resultsLost > Self.lostResultLookupsMax,
                    requiresOptionalDevices: vertex.requiresOptionalDevices, lineage: lineage, reads: reads)))
        if case .available(let seconds) = vertex.fallback { effects.append(.startTimeout(vertex.id, seconds: seconds)) }
    }

    /// Records the versions of the input results that a vertex uses.
    private mutating func recordInputVersions(of vertex: LiveVertex) {
        let read = vertex.inputs.map { live[$0.vertex]?.resultVersion ?? 0 }
        live[vertex.id]?.inputVersions = read
    }
}
