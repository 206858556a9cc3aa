internal import CacheMap
internal import ClusterModel

/// Vertices that ignore the cache and are equal by key, though not by digest.
///
/// So are the steps that two targets share when each copies further files of one directory: the directory is another
/// source then, with equal content where the step reads it. Records and claims bring such steps together as a rule; those
/// that ignore the cache have neither.
extension Solver {
    /// Whether an equal vertex of a live build has run or runs, so that its one result is this one's too.
    mutating func takesResultOfTwin(_ vertex: LiveVertex, _ key: CacheKey) -> Bool {
        guard vertex.ignoresCache else { return false }
        if let id = uncachedRuns[key] { precondition(live[id] != nil, "\(id.digest) is gone and stands for \(key)") }
        guard let id = uncachedRuns[key], id != vertex.id, let twin = live[id],
            twin.inputLineages(in: live).inherited.agrees(with: vertex.inputLineages(in: live).inherited)
        else {
            uncachedRuns[key] = vertex.id
            return false
        }
        if let result = twin.result, !result.holders.allSatisfy(vertex.distrusted.contains) {
            settle(vertex.id, result, result.holders.first.map { .merged(with: $0) })
            return true
        }
        guard case .running = twin.state else {
            uncachedRuns[key] = vertex.id
            return false
        }
        live[vertex.id]?.state = .awaitingTwin
        live[id]?.twins.append(vertex.id)
        for build in vertex.builds { hold(id, for: build) }
        effects.append(.follows(vertex.id, twin: id))
        return true
    }

    /// Keeps a vertex, and what it would need to run once more, as long as the build lives.
    private mutating func hold(_ id: VertexID, for build: BuildID) {
        var stack = [id]
        while let next = stack.popLast() {
            guard live[next]?.builds.contains(build) == false else { continue }
            live[next]?.builds.append(build)
            held[build, default: []].append(next)
            stack += live[next]?.inputs.map(\.vertex) ?? []
        }
    }

    /// The vertex has its result: those that wait for it take it.
    mutating func wakeTwins(of id: VertexID) {
        for twin in live[id]?.twins ?? [] where live[twin]?.state == .awaitingTwin {
            live[twin]?.state = .awaitingInputs
            queue.append(twin)
        }
        live[id]?.twins = []
    }

    /// The vertex failed: it would fail for those that wait for it too.
    mutating func failTwins(of id: VertexID, _ failure: VertexFailure) {
        let twins = live[id]?.twins ?? []
        live[id]?.twins = []
        for twin in twins where live[twin]?.state == .awaitingTwin { fail(twin, failure) }
    }
}
