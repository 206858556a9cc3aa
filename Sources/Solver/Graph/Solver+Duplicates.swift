internal import CacheMap
internal import ClusterModel

/// Deduplicates vertices that ignore the cache and have the same key but different digests.
///
/// This happens when two targets share a step and each copies other files of one directory: the directory is then two
/// sources, with equal content where the step reads it. Records and claims normally deduplicate such steps, but steps
/// that ignore the cache use neither.
extension Solver {
    /// Merges the vertex with a duplicate that has run or is running; returns false if there is none.
    mutating func mergeWithDuplicate(_ vertex: LiveVertex, _ key: CacheKey) -> Bool {
        guard vertex.ignoresCache else { return false }
        let key = key.scoped(vertex.scope)
        if let id = uncachedRuns[key] {
            precondition(live[id] != nil, "\(id.digest) was removed but is still the run of \(key)")
        }
        if let id = uncachedRuns[key], id != vertex.id, let duplicate = live[id],
            duplicate.inputLineages(in: live).inherited.agrees(with: vertex.inputLineages(in: live).inherited)
        {
            if let result = duplicate.result, !result.holders.allSatisfy(vertex.failedHolders.contains) {
                settle(vertex.id, result, result.holders.first.map { .merged(with: $0) })
                return true
            }
            if case .running = duplicate.state {
                live[vertex.id]?.state = .awaitingDuplicate
                live[id]?.duplicates.append(vertex.id)
                for build in vertex.builds { hold(id, for: build) }
                effects.append(.follows(vertex.id, duplicate: id))
                return true
            }
        }
        uncachedRuns[key] = vertex.id
        return false
    }

    /// Keeps a vertex, and the ancestors that it would need to run again, until the build ends.
    private mutating func hold(_ id: VertexID, for build: BuildID) {
        var stack = [id]
        while let next = stack.popLast() {
            guard live[next]?.builds.contains(build) == false else { continue }
            live[next]?.builds.append(build)
            verticesByBuild[build, default: []].append(next)
            stack += live[next]?.inputs.map(\.vertex) ?? []
        }
    }

    /// Wakes the duplicates that wait for this vertex's result.
    mutating func wakeDuplicates(of id: VertexID) {
        wake(duplicates: live[id]?.duplicates ?? [])
        live[id]?.duplicates = []
    }

    mutating func wake(duplicates: [VertexID]) {
        for id in duplicates where live[id]?.state == .awaitingDuplicate { resume(id, in: .awaitingInputs) }
    }

    /// Fails the duplicates that wait for this vertex, because they would fail in the same way.
    mutating func failDuplicates(of id: VertexID, _ failure: VertexFailure) {
        let duplicates = live[id]?.duplicates ?? []
        live[id]?.duplicates = []
        for duplicate in duplicates where live[duplicate]?.state == .awaitingDuplicate { fail(duplicate, failure) }
    }
}
