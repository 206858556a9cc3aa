internal import CacheMap
internal import ClusterModel
internal import LLB
internal import OCI
internal import RemoteCache
internal import Solver

/// Matches the vertices of a build with the records of one remote cache, inputs first.
struct CacheLookup: Sendable {
    /// The cache's data for one vertex.
    struct Match: Sendable {
        /// The matching records, by output.
        var records: [Int: Set<Int>] = [:]
        /// The runs that the cache's result derives from.
        var lineage = Lineage()
        /// The part of `lineage` that produced files which the step read and which were not compared by content.
        var reads = Lineage()
    }

    let cache: ImportedCache
    let matches: CacheMatches
    private(set) var vertices: [VertexID: Match] = [:]

    init(_ cache: ImportedCache) {
        self.cache = cache
        matches = CacheMatches(cache.config)
    }

    /// The matching records of one output of a vertex that was added.
    func records(of edge: LiveEdge) -> Set<Int> { vertices[edge.vertex]?.records[edge.output] ?? [] }

    /// Matches a vertex whose inputs were added; `key` is its cache key in the cluster.
    ///
    /// A match by the content that the step reads is preferred, because it holds for any run of the steps that produced
    /// the files.
    mutating func add(_ view: Solver.View, key: CacheKey?, _ keys: VertexKeys.Keys) {
        var byContent = Set(keys.contents.keys)
        var match = Match(records: records(of: view, keys, onlyByContent: byContent))
        if !byContent.isEmpty, match.records.values.allSatisfy(\.isEmpty) {
            byContent = []
            match.records = records(of: view, keys, onlyByContent: [])
        }
        let dependencies = InputDependency.all(of: view.vertex)
        let inputs = view.inputs.indices.filter { !byContent.contains($0) }
        let lineages = view.inputs.map { vertices[$0.vertex]?.lineage ?? Lineage() }
        match.lineage = Lineage(merging: inputs.map { lineages[$0] })
        match.reads = Lineage(merging: inputs.filter { dependencies[$0] != .definition }.map { lineages[$0] })
        if let key {
            let results = (match.records[0] ?? []).sorted().lazy.flatMap { [cache] in cache.results(ofRecord: $0) }
            match.lineage[key] = view.vertex.operation.run(
                of: key, endedAt: results.first?.created ?? Lineage.Run.remote)
        }
        vertices[view.id] = match
    }

    private func records(of view: Solver.View, _ keys: VertexKeys.Keys, onlyByContent: Set<Int>) -> [Int: Set<Int>] {
        var found: [Int: Set<Int>] = [:]
        for key in keys.operations {
            let inputs = zip(view.inputs, key.inputs).enumerated().map { index, input -> [CacheMatches.Term] in
                let contents = (keys.contents[index] ?? []).map { CacheMatches.Term(records: matches.roots($0)) }
                guard !onlyByContent.contains(index) else { return contents }
                return contents + [.init(selector: input.1.selector?.description ?? "", records: records(of: input.0))]
            }
            for output in view.wantedOutputs.union(view.vertex.producedOutputs) {
                found[output, default: []].formUnion(matches.records(key.record(output: output), inputs: inputs))
            }
        }
        return found
    }
}

extension Lineage {
    /// Returns the lineage of a remote result with the current generations; nil if one of its steps was refreshed
    /// since.
    ///
    /// Remote caches store times, not generations. `created`, the result's time in Unix nanoseconds, is used for runs
    /// that have no time.
    func current(in table: InvalidationTable, scope: CacheScope, created: Int64?) -> Lineage? {
        var runs = runs
        for index in runs.indices {
            guard let generation = table.newest(of: runs[index].key, in: scope)?.generation else { continue }
            guard (runs[index].id > Run.remote ? runs[index].id : created ?? 0) >= generation else { return nil }
            runs[index].generation = generation
        }
        var current = self
        current.replaceRuns(with: runs)
        return current
    }
}

/// Finds the records of a remote cache that match an operation.
///
/// A record matches if it has the operation's digest and links, for each input, to one of that input's keys: its own
/// record with a selector, or the record of its content.
struct CacheMatches: Sendable {
    /// The keys of an input.
    struct Term: Sendable, Hashable {
        /// The selected part of the input; empty for all of it.
        var selector = ""
        var records: Set<Int>
    }

    let config: CacheConfig
    private let indexes: [Digest: [Int]]

    init(_ config: CacheConfig) {
        self.config = config
        indexes = Dictionary(grouping: config.records.indices) { config.records[$0].digest }
    }

    /// Whether any record has this digest, regardless of its inputs.
    func has(_ digest: Digest) -> Bool { indexes[digest] != nil }

    /// The records of a digest without inputs: a source, or content.
    func roots(_ digest: Digest) -> Set<Int> {
        Set((indexes[digest] ?? []).filter { config.records[$0].inputs.isEmpty })
    }

    /// The digests of the content records that the matching records link to, by input.
    func contents(of matches: [Int], inputs: [BuildKitKey.Input]) -> [Int: Set<Digest>] {
        var contents: [Int: Set<Digest>] = [:]
        for (index, input) in inputs.enumerated() where input.content != nil {
            for record in matches.map({ config.records[$0] }) where record.inputs.indices.contains(index) {
                // A link to the input's own key has a selector; a link to its content has none.
                for key in record.inputs[index] where key.selector.isEmpty && config.records[key.link].inputs.isEmpty {
                    contents[index, default: []].insert(config.records[key.link].digest)
                }
            }
        }
        return contents
    }

    /// The records of an operation; `inputs` has the terms of each of its inputs.
    func records(_ digest: Digest, inputs: [[Term]]) -> Set<Int> {
        guard !inputs.isEmpty else { return roots(digest) }
        return Set(
            (indexes[digest] ?? []).filter { index in
                let wanted = config.records[index].inputs
                return wanted.count == inputs.count
                    && zip(wanted, inputs).allSatisfy { keys, terms in
                        keys.contains { key in
                            terms.contains { $0.selector == key.selector && $0.records.contains(key.link) }
                        }
                    }
            })
    }
}
