internal import CacheMap
internal import ClusterModel
internal import LLB
internal import OCI

/// The outcomes of cache lookups and runs.
extension Solver {
    mutating func sourceIdentified(_ id: VertexID, _ key: CacheKey, _ result: VertexResult?) {
        guard live[id]?.state == .identifying else { return }
        live[id]?.definitionKey = key
        live[id]?.key = key
        if let result {
            settle(id, result, result.holders.nodes.first.map { .executed(on: $0) })
        } else {
            let ignoresCache = live[id]?.ignoresCache == true
            resume(id, in: ignoresCache ? .awaitingInputs : .keyed)
            wakeConsumers(of: id)
        }
    }

    /// Marks a source and its descendants, none of which has a key yet.
    mutating func markSecret(_ source: VertexID) {
        var stack = [source]
        while let id = stack.popLast() {
            guard live[id]?.isSecret == false else { continue }
            live[id]?.isSecret = true
            stack += live[id]?.consumers ?? []
        }
    }

    mutating func lookedUp(_ id: VertexID, _ key: CacheKey, _ record: FoundRecord?) {
        guard let vertex = live[id], vertex.state == .lookingUp(key) else { return }
        if var record = record?.without(vertex.failedHolders), let runs = AssumedRuns(of: record, for: id, in: self) {
            runs.apply(in: &live)
            live[id]?.key = record.canonicalKey
            guard !record.isKeyOnly else {
                live[id]?.postponeSpeculation()
                live[id]?.state = .keyed
                return wakeConsumers(of: id)
            }
            if let definitionKey = vertex.definitionKey, definitionKey != key {
                record.reads = vertex.reads
                // A build writes only to its own scope.
                if record.scope == vertex.scope { effects.append(.alias(definitionKey, record)) }
            }
            live[id]?.reads = record.reads
            live[id]?.isInherited = record.scope != vertex.scope
            settle(id, record.result, record.result.holders.first.map { .cached(at: $0) })
            return
        }
        if case .loading(let failure) = vertex.fallback {
            live[id]?.fallback = nil
            live[id]?.ignoresRemoteCache = true
            if let failure { return fail(id, failure) }
        }
        let mayHitByContent = vertex.dependsOnContent && vertex.key == nil
        resume(id, in: mayHitByContent ? .awaitingContent : vertex.isResultWanted ? .awaitingInputs : .keyed)
        if mayHitByContent { startBranches(below: id) }
    }

    /// Demands the inputs of a vertex whose definition key missed, and of all wanted vertices that wait for its key.
    ///
    /// A key derives from the keys of the inputs. An input that has never run makes all its descendants miss, so it
    /// must run whatever the other inputs contain; an input that has run only costs a lookup. Without this, the
    /// branches of a build would run one after another, each waiting for the content of the previous one.
    mutating func startBranches(below id: VertexID) {
        // An ancestor has already started all descendants, and no vertex between it and this one is an input of theirs.
        if live[id]?.branchesStartedAt == requestCount {
            for input in live[id]?.inputs ?? [] { demandResult(input.vertex, speculatively: true) }
            return
        }
        var only = id
        while let consumers = live[only]?.consumers, consumers.count == 1, live[consumers[0]]?.state == .idle {
            only = consumers[0]
            live[only]?.branchesStartedAt = requestCount
        }
        var stack = [id]
        var seen: Set<VertexID> = []
        while let next = stack.popLast() {
            guard seen.insert(next).inserted, let vertex = live[next], vertex.isWanted else { continue }
            guard next == id || vertex.state == .idle else { continue }
            for input in vertex.inputs where !seen.contains(input.vertex) {
                demandResult(input.vertex, speculatively: true)
            }
            stack += vertex.consumers
        }
    }

    mutating func finished(_ id: VertexID, _ result: VertexResult, _ outcome: VertexOutcome) {
        guard case .running = live[id]?.state else { return }
        // The rest of the segment follows its root filesystem.
        if let segment = live[id]?.segment { segmentNodes[segment] = outcome.holder.node }
        settle(id, result, outcome)
    }

    /// Returns the result that the vertex adopts for `given`, so that its builds use one result per key.
    ///
    /// - Returns: nil if `given` was built on another result than its builds have used; the vertex then runs.
    private mutating func reconciled(_ given: VertexResult, for vertex: LiveVertex) -> VertexResult? {
        let differs = vertex.inferredResult.map { !$0.hasLayers(of: given) } ?? false
        var result = differs && !vertex.mustRerun ? vertex.recoverableResult ?? given : given
        if !differs { result.holders += (vertex.inferredResult?.holders ?? []).filter { !given.holders.contains($0) } }
        let ancestry = LineageGraph(of: vertex, with: result, in: live)
        if ancestry.contradicts, !vertex.ignoresCache, !vertex.mustRerun {
            live[vertex.id]?.mustRerun = true
            resume(vertex.id, in: .awaitingInputs)
            wakeConsumers(of: vertex.id)
            return nil
        }
        for (id, known) in ancestry.contradicts ? [] : ancestry.ancestors {
            if live[id]?.result == nil { live[id]?.inferredResult = known } else { live[id]?.result = known }
        }
        let run = vertex.key.flatMap { result.lineage[$0] }
        if vertex.inferredResult?.hasLayers(of: result) == false || vertex.assumedRun.map({ $0 != run?.id }) == true {
            forgetDescendants(of: vertex.id)
        }
        live[vertex.id]?.assumedRun = nil
        live[vertex.id]?.inferredResult = nil
        live[vertex.id]?.mustRerun = false
        return result
    }

    /// Stores the vertex's result, and notifies its consumers, builds and clients.
    mutating func settle(_ id: VertexID, _ result: VertexResult, _ outcome: VertexOutcome?) {
        precondition(live[id] != nil && live[id]?.result == nil, "\(id.digest) is gone, or has a result already")
        precondition(live[id]?.key != nil, "\(id.digest) has a result and no key")
        guard let vertex = live[id], let result = reconciled(result, for: vertex) else { return }
        if case .cached = outcome { for build in vertex.builds { forecasts[build]?.skip(id) } }
        live[id]?.result = result
        live[id]?.lazyResult = nil
        live[id]?.fallback = nil
        live[id]?.resultVersion += 1
        live[id]?.state = .done
        live[id]?.isReported = true
        if let outcome { effects.append(.completed(id, outcome, ancestors: unreportedAncestors(of: id))) }
        wakeConsumers(of: id)
        wakeDuplicates(of: id)
        fulfil(id)
    }

    /// Returns the ancestors that were not needed for this result, and marks them as reported.
    mutating func unreportedAncestors(of id: VertexID) -> [VertexID] {
        var found: [VertexID] = []
        var stack = live[id]?.inputs.map(\.vertex) ?? []
        while let next = stack.popLast() {
            guard let vertex = live[next], !vertex.isReported else { continue }
            guard !vertex.isResultWanted else { continue }
            live[next]?.isReported = true
            for build in vertex.builds { forecasts[build]?.skip(next) }
            found.append(next)
            stack += vertex.inputs.map(\.vertex)
        }
        return found.reversed()
    }

    mutating func fulfil(_ id: VertexID) {
        guard live[id]?.isTarget == true else { return }
        guard let result = live[id]?.result else { return fulfilLazily(id) }
        let ready = targets.filter { $0.edge.vertex == id }
        guard !ready.contains(where: { rerunIfOutputMissing($0.edge) }) else { return }
        live[id]?.isTarget = false
        targets.removeAll { $0.edge.vertex == id }
        for target in ready {
            guard let input = result.input(target.edge.output) else {
                effects.append(.buildFailed(build: target.build, id, target.edge.missing))
                continue
            }
            if live[id]?.deliveredTo.contains(target.build) == false { live[id]?.deliveredTo.append(target.build) }
            effects.append(.fulfilled(build: target.build, target.requested, input))
        }
    }

    mutating func fail(_ id: VertexID, _ failure: VertexFailure) {
        guard let vertex = live[id], vertex.state != .done else { return }
        if case .failed = vertex.state { return }
        guard !fallBack(id, after: failure) else { return }
        live[id]?.state = .failed(failure)
        effects.append(.vertexFailed(id, failure))
        for build in vertex.builds where !failedBuilds.contains(build) {
            failedBuilds.append(build)
            effects.append(.buildFailed(build: build, id, failure))
        }
        failDuplicates(of: id, failure)
    }
}
