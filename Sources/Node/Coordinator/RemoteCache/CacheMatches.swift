internal import RemoteCache
internal import OCI
internal import Solver

/// Finds the records that stand for an operation in somebody else's cache.
///
/// A record matches when it has the operation's digest and, for each input, names one of the keys by which that input
/// is known: its own record with the part that counts, or the record of its content.
struct CacheMatches: Sendable {
    /// Keys by which an input is known.
    struct Term: Sendable, Hashable {
        /// Which part of the input counts; empty for all.
        var selector = ""
        var records: Set<Int>

    }

    let config: CacheConfig
    private let places: [Digest: [Int]]

    init(_ config: CacheConfig) {
        self.config = config
        places = Dictionary(grouping: config.records.indices) { config.records[$0].digest }
    }

    /// Whether any record has this digest, whatever its inputs.
    func has(_ digest: Digest) -> Bool { places[digest] != nil }

    /// The records of a digest that depends on nothing: a source, or content.
    func roots(_ digest: Digest) -> Set<Int> {
        Set((places[digest] ?? []).filter { config.records[$0].inputs.isEmpty })
    }

    /// The records of the content that matching records of one operation grew from, by input.
    func contents(of matches: [Int], inputs: [BuildKitKey.Input]) -> [Int: Set<Digest>] {
        var contents: [Int: Set<Digest>] = [:]
        for (index, input) in inputs.enumerated() where input.content != nil {
            for record in matches.map({ config.records[$0] }) where record.inputs.indices.contains(index) {
                // A part of the input's own key has a selector, and its content has none.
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
            (places[digest] ?? []).filter { index in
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
