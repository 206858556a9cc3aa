package import CacheMap
package import ClusterModel
package import LLB
package import OCI

/// Results that a cache outside the cluster has.
///
/// They cost a download, so nobody loads one before somebody wants it: a vertex whose result is offered has its key, and
/// its inputs stay as they are. A step that is done before its result would be here runs.
extension Solver {
    /// A spared vertex has no offer: there is nothing to load, and it runs if somebody wants its result all the same.
    mutating func offered(_ id: VertexID, _ key: CacheKey, _ offer: RemoteCacheHit?, reads: Lineage) {
        guard var vertex = live[id], vertex.state == .lookingUp(key) else { return }
        guard !vertex.refusesOffers else { return lookedUp(id, key, nil) }
        vertex.postponeSpeculation()
        live[id] = vertex
        guard !vertex.isResultWanted || vertex.mayHaveContentKey(in: live) else {
            guard let offer else { return lookedUp(id, key, nil) }
            effects.append(.weighed(id, offer))
            if offer.isRunSooner, vertex.mayRun(insteadOf: offer, in: live) {
                live[id]?.refusesOffers = true
                live[id]?.fallback = .offered(seconds: offer.fetchSeconds)
                return lookedUp(id, key, nil)
            }
            // It stays in this state until the load is over: `.lookedUp` then says what came of it.
            effects.append(.load(id, key: key))
            return
        }
        if vertex.mayHaveContentKey(in: live) {
            live[id]?.state = .awaitingContent
            queue.append(id)
            return
        }
        live[id]?.state = .keyed
        guard vertex.key == nil else { return }
        live[id]?.key = key
        AssumedRuns(of: reads, for: id, in: self)?.note(in: &live)
        wakeConsumers(of: id)
    }

    /// Loads the result of a cache that a run was preferred to: the run has failed, and may have been the worse choice.
    ///
    /// - Returns: false when there is no such result.
    mutating func fallsBack(_ id: VertexID, after failure: VertexFailure) -> Bool {
        guard let vertex = live[id], case .offered = vertex.fallback, !failure.isCancelled, let key = vertex.key else {
            return false
        }
        effects.append(.fellBack(id, failure))
        loadInstead(id, key, .loading(after: failure))
        return true
    }

    /// Ends a run that takes longer than fetching the result would have.
    ///
    /// Estimates go by a step's name, which says little of what it reads. So a wrong one costs as much as the download at
    /// most.
    mutating func overdue(_ id: VertexID) {
        guard let vertex = live[id], case .running = vertex.state, case .offered = vertex.fallback, let key = vertex.key
        else { return }
        effects.append(.cancel(id))
        loadInstead(id, key, .loading(after: nil))
    }

    private mutating func loadInstead(_ id: VertexID, _ key: CacheKey, _ fallback: LiveVertex.Fallback) {
        live[id]?.fallback = fallback
        // The result may lack an output that somebody wants later.
        live[id]?.refusesOffers = false
        live[id]?.state = .lookingUp(key)
        effects.append(.load(id, key: key))
    }

    /// Takes back a result that lacks an output which the operation makes, and lets the vertex run.
    ///
    /// Caches outside keep each output by itself, and somebody may want another one later.
    ///
    /// - Returns: false when the operation has no such output.
    mutating func remakes(_ edge: LiveEdge) -> Bool {
        guard let vertex = live[edge.vertex], !vertex.refusesOffers, let result = vertex.result,
            result.tree(of: edge) == nil, vertex.vertex.madeOutputs.contains(edge.output)
        else { return false }
        live[edge.vertex]?.refusesOffers = true
        forgetResult(of: edge.vertex)
        // The outputs that it had are not lost.
        live[edge.vertex]?.traced = nil
        return true
    }

    /// A vertex as it stands, for those who look at a build's graph from outside.
    package struct View: Sendable {
        package let id: VertexID
        package let vertex: Vertex
        package let inputs: [LiveEdge]
        /// The canonical key; nil while it is unknown.
        package let key: CacheKey?
        package var result: VertexResult?
        /// Outputs that a build asks for, or that other vertices take.
        package var wantedOutputs: Set<Int>
        /// Whether a build waits for it.
        package let isTarget: Bool
        /// Whether its result is wanted only to start its branch early.
        package let isSpeculative: Bool
        /// Whether its definition key is canonical although it reads files, because a remote cache matched that.
        package let isKeyedByDefinition: Bool
        /// Builds that have it in their graphs.
        package let builds: [BuildID]

        /// The tree of one output, if it is known.
        package func tree(output: Int) -> Assignment.Input? {
            guard let result, result.outputs.indices.contains(output), let chain = result.outputs[output] else {
                return nil
            }
            return Assignment.Input(chain: chain, holders: result.holders)
        }
    }
}

extension LiveVertex {
    /// Whether the vertex is known by content, though not to caches outside, and all of that is there.
    ///
    /// What was made of it has keys that come from that content: the offer is there once more when it has missed, too.
    fileprivate func mayHaveContentKey(in live: [VertexID: LiveVertex]) -> Bool {
        guard key == nil, dependsOnContent else { return false }
        return zip(inputs, dependencies).allSatisfy { edge, dependency in
            if case .content = dependency { edge.isThere(in: live) } else { live[edge.vertex]?.key != nil }
        }
    }

    /// Whether running the step takes nothing more than the step: what it reads is there, and what its result grows from
    /// would have to come with the offered result as well.
    fileprivate func mayRun(insteadOf offer: RemoteCacheHit, in live: [VertexID: LiveVertex]) -> Bool {
        switch vertex.operation.op {
        case .exec, .file: break
        default: return false
        }
        return inputs.allSatisfy { edge in
            if edge.isThere(in: live) { return true }
            guard edge == primaryInput else { return false }
            return offer.offeredInputs.contains(edge) || live[edge.vertex]?.isSource == true
        }
    }
}

extension LiveEdge {
    fileprivate func isThere(in live: [VertexID: LiveVertex]) -> Bool {
        live[vertex]?.result?.tree(of: self) != nil
    }
}

extension Solver.View {
    /// The vertex and all that it is made of, inputs before those that take them.
    ///
    /// What the vertices in `known` are made of is left out, unless they have another key by now.
    package static func lineage(
        of id: VertexID, in solver: Solver, beyond known: [VertexID: CacheKey] = [:]
    ) -> [Solver.View] {
        var seen: Set<VertexID> = [id]
        var stack = [id]
        while let next = stack.popLast() {
            for input in solver.live[next]?.inputs ?? [] where seen.insert(input.vertex).inserted {
                let key = known[input.vertex]
                if key == nil || key != solver.live[input.vertex]?.key { stack.append(input.vertex) }
            }
        }
        // A vertex comes to the graph after its inputs.
        return seen.compactMap { solver.live[$0] }.sorted { $0.serial < $1.serial }.map { Self($0, in: solver) }
    }

    /// Whether a hit would spare other steps: the vertex is a target, starts a branch early, or looks up its definition key
    /// and reads their files.
    package static func mightSpareSteps(_ id: VertexID, in solver: Solver) -> Bool {
        guard let vertex = solver.live[id], !vertex.isSource else { return false }
        return vertex.isTarget || vertex.isSpeculative
            || vertex.key == nil
                && zip(vertex.inputs, vertex.dependencies).contains {
                    $1 != .definition && solver.live[$0.vertex].map { !$0.isSource && $0.result == nil } == true
                }
    }

    /// The lineage of a vertex that a build holds; empty when it holds none of that digest.
    package static func lineage(of digest: Digest, for build: BuildID, in solver: Solver) -> [Solver.View] {
        solver.held[build]?.last { $0.digest == digest }.map { lineage(of: $0, in: solver) } ?? []
    }

    /// All vertices of the builds that have this one, inputs before those that take them.
    package static func surroundings(of id: VertexID, in solver: Solver) -> [Solver.View] {
        let held = Set((solver.live[id]?.builds ?? []).flatMap { solver.held[$0] ?? [] })
        return held.compactMap { solver.live[$0] }.sorted { $0.serial < $1.serial }.map { Self($0, in: solver) }
    }

    private init(_ vertex: LiveVertex, in solver: Solver) {
        let targets = solver.targets.filter { $0.edge.vertex == vertex.id }
        var wanted = Set(targets.map(\.edge.output))
        for consumer in vertex.consumers {
            for input in solver.live[consumer]?.inputs ?? [] where input.vertex == vertex.id {
                wanted.insert(input.output)
            }
        }
        self.init(
            id: vertex.id, vertex: vertex.vertex, inputs: vertex.inputs, key: vertex.key, result: vertex.result,
            wantedOutputs: wanted, isTarget: !targets.isEmpty, isSpeculative: vertex.isSpeculative,
            isKeyedByDefinition: vertex.dependsOnContent && vertex.key == vertex.definitionKey,
            builds: vertex.builds)
    }
}

extension Vertex {
    /// Indices of the outputs that the operation gives a tree.
    package var madeOutputs: Set<Int> {
        switch operation.op {
        case .exec(let exec):
            Set(exec.mounts.filter { $0.mountType == .bind && $0.output >= 0 }.map { Int($0.output) })
        case .file(let file): Set(file.actions.map { Int($0.output) }.filter { $0 >= 0 })
        case .passthrough(let passthrough): Set(passthrough.outputs.indices)
        default: [0]
        }
    }

    /// Whether nothing that the operation makes is missing: only such a result may be recorded.
    package func isWhole(_ result: VertexResult) -> Bool {
        madeOutputs.allSatisfy { result.outputs.indices.contains($0) && result.outputs[$0] != nil }
    }
}
