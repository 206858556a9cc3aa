internal import Interfaces

/// What was made from what, by position in a list of records.
struct UsageFamily {
    private var parents: [[Int]]
    /// How many generations are below; parents may form a circle, as equal layers are one.
    private(set) var depth: [Int]
    /// Of the record or of anything that was made from it, whichever is later.
    private(set) var lastUsed: [Int64]

    init(_ records: [CacheUsage]) {
        let places = Dictionary(records.enumerated().map { ($1.id, $0) }) { first, _ in first }
        parents = records.map { $0.parents.compactMap { places[$0] } }
        depth = Array(repeating: -1, count: records.count)
        lastUsed = []
        for index in records.indices { measure(index) }
        lastUsed = reachingParents(records.map { $0.lastUsed ?? $0.created })
    }

    /// These times, or those of what was made from each record if they are later.
    func reachingParents(_ times: [Int64]) -> [Int64] {
        var times = times
        for index in times.indices.sorted(by: { depth[$0] > depth[$1] }) {
            for parent in parents[index] { times[parent] = max(times[parent], times[index]) }
        }
        return times
    }

    private mutating func measure(_ start: Int) {
        // Without recursion: a chain may be as long as the list.
        var path = [start]
        while let last = path.last {
            guard depth[last] < 0 else {
                path.removeLast()
                continue
            }
            let unknown = parents[last].filter { depth[$0] < 0 && !path.contains($0) }
            if unknown.isEmpty {
                depth[last] = (parents[last].map { depth[$0] }.max() ?? -1) + 1
                path.removeLast()
            } else {
                path += unknown
            }
        }
    }

    /// These records, what they were made from, and so on.
    func withAncestors(of indices: [Int]) -> Set<Int> {
        var found = Set(indices)
        var rest = indices
        while let next = rest.popLast() {
            for parent in parents[next] where found.insert(parent).inserted { rest.append(parent) }
        }
        return found
    }
}
