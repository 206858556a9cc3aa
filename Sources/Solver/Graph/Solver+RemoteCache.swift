package import CacheMap
package import ClusterModel
package import LLB
package import OCI

/// Remote cache hits.
///
/// A hit costs a download, so it is only loaded when its files are needed. Until then the vertex has its key and its
/// inputs are not demanded. A step runs instead if that is faster than the download.
extension Solver {
    /// Handles a remote cache hit, or (nil) a skipped vertex, which has nothing to load and runs if its result is
    /// wanted after all.
    mutating func remoteCacheHit(_ id: VertexID, _ key: CacheKey, _ hit: RemoteCacheHit?, reads: Lineage) {
        guard var vertex = live[id], vertex.state == .lookingUp(key) else { return }
        guard !vertex.ignoresRemoteCache else { return lookedUp(id, key, nil) }
        vertex.postponeSpeculation()
        live[id] = vertex
        guard !vertex.isResultWanted || vertex.mayHaveContentKey(in: live) else {
            guard let hit else { return lookedUp(id, key, nil) }
            if vertex.mayBeLazy { return describe(id, key, hit) }
            effects.append(.compared(id, hit))
            if hit.isRunFaster, vertex.mayRun(insteadOf: hit, in: live) {
                live[id]?.ignoresRemoteCache = true
                live[id]?.fallback = .available(seconds: hit.fetchSeconds)
                return lookedUp(id, key, nil)
            }
            // The state stays `lookingUp` until `.lookedUp` reports the outcome of the load.
            effects.append(.load(id, key: key))
            return
        }
        if vertex.mayHaveContentKey(in: live) { return resume(id, in: .awaitingContent) }
        live[id]?.state = .keyed
        guard vertex.key == nil else { return }
        live[id]?.key = key
        AssumedRuns(of: reads, for: id, in: self)?.apply(in: &live)
        wakeConsumers(of: id)
    }

    /// Loads the remote cache hit after the run that replaced it has failed.
    ///
    /// - Returns: false if there is no such hit.
    mutating func fallBack(_ id: VertexID, after failure: VertexFailure) -> Bool {
        guard let vertex = live[id], case .available = vertex.fallback, !failure.isCancelled, let key = vertex.key
        else {
            return false
        }
        effects.append(.fellBack(id, failure))
        loadInstead(id, key, .loading(after: failure))
        return true
    }

    /// Cancels a run that takes longer than fetching its remote cache hit, and loads the hit.
    ///
    /// Estimates are keyed by a step's name, which says little about its inputs. This limits the cost of a wrong
    /// estimate to that of the download.
    mutating func overdue(_ id: VertexID) {
        guard let vertex = live[id], case .running = vertex.state, case .available = vertex.fallback,
            let key = vertex.key
        else { return }
        effects.append(.cancel(id))
        loadInstead(id, key, .loading(after: nil))
    }

    private mutating func loadInstead(_ id: VertexID, _ key: CacheKey, _ fallback: LiveVertex.Fallback) {
        live[id]?.fallback = fallback
        // The loaded result may lack an output that is wanted later.
        live[id]?.ignoresRemoteCache = false
        live[id]?.state = .lookingUp(key)
        effects.append(.load(id, key: key))
    }

    /// Discards a result that lacks one of the operation's outputs, and runs the vertex.
    ///
    /// Remote caches store each output separately, so a loaded result may be incomplete.
    ///
    /// - Returns: false if the operation has no such output.
    mutating func rerunIfOutputMissing(_ edge: LiveEdge) -> Bool {
        guard let vertex = live[edge.vertex], !vertex.ignoresRemoteCache, let result = vertex.result,
            result.tree(of: edge) == nil, vertex.vertex.producedOutputs.contains(edge.output)
        else { return false }
        live[edge.vertex]?.ignoresRemoteCache = true
        forgetResult(of: edge.vertex)
        // The discarded result must not be inferred again.
        live[edge.vertex]?.inferredResult = nil
        return true
    }

    /// A read-only snapshot of a live vertex, for cache import and export.
    package struct View: Sendable {
        package let id: VertexID
        package let vertex: Vertex
        package let inputs: [LiveEdge]
        /// The canonical key; nil while it is unknown.
        package let key: CacheKey?
        package var result: VertexResult?
        /// While there is no result: the one with lazy layers.
        package let lazyResult: VertexResult?
        /// The outputs that a build requested or that other vertices use.
        package var wantedOutputs: Set<Int>
        /// Whether a build waits for it.
        package let isTarget: Bool
        /// Whether its result is wanted only to start its branch early.
        package let isSpeculative: Bool
        /// Whether its definition key is canonical although it reads files, because a remote cache matched that key.
        package let isKeyedByDefinition: Bool
        /// The builds whose graphs contain it.
        package let builds: [BuildID]
    }
}

extension LiveVertex {
    /// Whether the content key is still unknown but can be computed now, because all inputs that it needs are
    /// available.
    ///
    /// The descendants' keys derive from the content key. If that key misses too, the remote cache hit is reported
    /// again.
    fileprivate func mayHaveContentKey(in live: [VertexID: LiveVertex]) -> Bool {
        guard key == nil, dependsOnContent else { return false }
        return zip(inputs, dependencies).allSatisfy { edge, dependency in
            if case .content = dependency { edge.isAvailable(in: live) } else { live[edge.vertex]?.key != nil }
        }
    }

    /// Whether the step can run without extra work: the inputs that it reads are available, and its base would have to
    /// be fetched for the hit too.
    fileprivate func mayRun(insteadOf hit: RemoteCacheHit, in live: [VertexID: LiveVertex]) -> Bool {
        switch vertex.operation.op {
        case .exec, .file: break
        default: return false
        }
        return inputs.allSatisfy { edge in
            if edge.isAvailable(in: live) { return true }
            guard edge == primaryInput else { return false }
            return hit.cachedInputs.contains(edge) || live[edge.vertex]?.isSource == true
        }
    }
}

extension LiveEdge {
    fileprivate func isAvailable(in live: [VertexID: LiveVertex]) -> Bool {
        live[vertex]?.result?.tree(of: self) != nil
    }
}

extension Solver.View {
    /// Returns the vertex and its ancestors in topological order.
    ///
    /// The ancestors of the vertices in `known` are omitted, unless their key has changed.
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
        // A vertex has a higher serial number than its inputs.
        return seen.compactMap { solver.live[$0] }.sorted { $0.serial < $1.serial }.map { Self($0, in: solver) }
    }

    /// Whether a cache hit would skip other steps: the vertex is a target, starts a branch early, or looks up its
    /// definition key and reads their files.
    package static func mightSkipSteps(_ id: VertexID, in solver: Solver) -> Bool {
        guard let vertex = solver.live[id], !vertex.isSource else { return false }
        return vertex.isTarget || vertex.isSpeculative
            || vertex.key == nil
                && zip(vertex.inputs, vertex.dependencies).contains {
                    $1 != .definition && solver.live[$0.vertex].map { !$0.isSource && $0.result == nil } == true
                }
    }

    /// Returns the lineage of a build's vertex; empty if the build has no vertex with this digest.
    package static func lineage(of digest: Digest, for build: BuildID, in solver: Solver) -> [Solver.View] {
        solver.verticesByBuild[build]?.last { $0.digest == digest }.map { lineage(of: $0, in: solver) } ?? []
    }

    /// Returns all vertices of the builds that contain this one, in topological order.
    package static func buildVertices(of id: VertexID, in solver: Solver) -> [Solver.View] {
        let ids = Set((solver.live[id]?.builds ?? []).flatMap { solver.verticesByBuild[$0] ?? [] })
        return ids.compactMap { solver.live[$0] }.sorted { $0.serial < $1.serial }.map { Self($0, in: solver) }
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
            lazyResult: vertex.lazyResult,
            wantedOutputs: wanted, isTarget: !targets.isEmpty, isSpeculative: vertex.isSpeculative,
            isKeyedByDefinition: vertex.dependsOnContent && vertex.key == vertex.definitionKey,
            builds: vertex.builds)
    }
}

extension Vertex {
    /// The indices of the outputs that the operation produces.
    package var producedOutputs: Set<Int> {
        switch operation.op {
        case .exec(let exec):
            Set(exec.mounts.filter { $0.mountType == .bind && $0.output >= 0 }.map { Int($0.output) })
        case .file(let file): Set(file.actions.map { Int($0.output) }.filter { $0 >= 0 })
        case .passthrough(let passthrough): Set(passthrough.outputs.indices)
        default: [0]
        }
    }

    /// Whether the result has all the operation's outputs.
    ///
    /// Only such a result may be recorded.
    package func isComplete(_ result: VertexResult) -> Bool {
        producedOutputs.allSatisfy { result.outputs.indices.contains($0) && result.outputs[$0] != nil }
    }
}
