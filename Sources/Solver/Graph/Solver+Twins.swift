internal import CacheMap
internal import ClusterModel

/// Deduplicates vertices that ignore the cache and have the same key but different digests.
///
/// This happens when two targets share a step and each copies other files of one directory: the directory is then two
/// sources, with equal content where the step reads it. Records and claims normally deduplicate such steps, but steps
/// that ignore the cache use neither.
extension Solver {
    /// Merges the vertex with a duplicate that has run or is running; returns false if there is none.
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

    /// Keeps a vertex, and the ancestors that it would need to run again, until the build ends.
    private mutating func hold(_ id: VertexID, for build: BuildID) {
        var stack = [id]
        while let next = stack.popLast() {
            guard live[next]?.builds.contains(build) == false else { continue }
            live[next]?.builds.append(build)
            held[build, default: []].append(next)
            stack += live[next]?.inputs.map(\.vertex) ?? []
        }
    }

    /// Wakes the duplicates that wait for this vertex's result.
    mutating func wakeTwins(of id: VertexID) {
        for twin in live[id]?.twins ?? [] where live[twin]?.state == .awaitingTwin {
            live[twin]?.state = .awaitingInputs
            queue.append(twin)
        }
        live[id]?.twins = []
    }

    /// Fails the duplicates that wait for this vertex, because they would fail in the same way.
    mutating func failTwins(of id: VertexID, _ failure: VertexFailure) {
        let twins = live[id]?.twins ?? []
        live[id]?.twins = []
        for twin in twins where live[twin]?.state == .awaitingTwin { fail(twin, failure) }
    }
}
