/// Pairs the steps of one build with the corresponding steps of another build.
package enum StepMatching {
    /// The most pairs of edited steps whose words are compared.
    private static let comparedMax: Int = 2_500

    /// Like `counterparts(of:in:)` for the steps' names, which change with their numbers and their variables.
    package static func counterparts(ofNames new: [String], in old: [String]) -> [Int?] {
        func record(_ name: String) -> StepRecord {
            var step: StepRecord = StepRecord()
            step.name = name
            step.kind = "\(step.title.stage) \(step.title.verb)"
            return step
        }
        return counterparts(of: new.map(record), in: old.map(record), comparesWords: true)
    }

    /// Returns the index of the old step for each new step, or nil for an added step.
    ///
    /// No old step is used twice. `comparesWords` is for records that have no inputs to tell edited steps apart.
    static func counterparts(of new: [StepRecord], in old: [StepRecord], comparesWords: Bool = false) -> [Int?] {
        var found = [Int?](repeating: nil, count: new.count)
        var taken: Set<Int> = []
        /// Pairs unmatched steps with equal signatures in order.
        ///
        /// A signature may depend on the pairs of earlier steps.
        func pair(_ oldSignature: (StepRecord) -> String?, _ newSignature: (StepRecord, [Int?]) -> String?) {
            var free: [String: [Int]] = [:]
            for index in old.indices.reversed() where !taken.contains(index) {
                if let signature = oldSignature(old[index]) { free[signature, default: []].append(index) }
            }
            for index in new.indices where found[index] == nil {
                guard let signature = newSignature(new[index], found), let other = free[signature]?.popLast() else {
                    continue
                }
                found[index] = other
                taken.insert(other)
            }
        }
        func pair(by signature: (StepRecord) -> String?) { pair(signature) { step, _ in signature(step) } }
        func pairByBase() {
            pair(
                { step in base(of: step).map { "\(step.title.verb) \($0)" } },
                { step, found in base(of: step).flatMap { found[$0] }.map { "\(step.title.verb) \($0)" } })
        }
        pair { $0.key.isEmpty ? nil : "\($0.key) \($0.title.text)" }
        pair { "\($0.kind) \($0.title.stage)\0\($0.title.text)" }
        pair { "\($0.kind) \($0.title.text)" }
        let alike: [(new: Int, old: Int)] =
            comparesWords
            ? similar(
                new.indices.filter { found[$0] == nil }, in: new, old.indices.filter { !taken.contains($0) }, in: old)
            : []
        for pair in alike where found[pair.new] == nil && taken.insert(pair.old).inserted { found[pair.new] = pair.old }
        // The text changed: match the same instruction on the same base, or else in the same stage.
        pairByBase()
        pair { "\($0.title.stage)\0\($0.title.verb)" }
        pair { $0.inputs.isEmpty ? $0.kind : nil }
        pairByBase()
        return found
    }

    /// Returns the pairs of one stage and instruction that share over half of their words, the most similar first.
    private static func similar(
        _ some: [Int], in new: [StepRecord], _ others: [Int], in old: [StepRecord]
    ) -> [(new: Int, old: Int)] {
        guard some.count * others.count <= comparedMax else { return [] }
        func words(_ step: StepRecord) -> Set<Substring> { Set(step.title.text.split(separator: " ")) }
        let earlier: [Set<Substring>] = others.map { words(old[$0]) }
        var pairs: [(new: Int, old: Int, share: Double)] = []
        for index in some {
            let own: Set<Substring> = words(new[index])
            for (other, theirs) in zip(others, earlier) where old[other].kind == new[index].kind {
                let share: Double = Double(own.intersection(theirs).count) / Double(max(1, own.union(theirs).count))
                if share > 0.5 { pairs.append((index, other, share)) }
            }
        }
        return pairs.sorted { $0.share > $1.share }.map { ($0.new, $0.old) }
    }

    private static func base(of step: StepRecord) -> Int? {
        (step.inputs.first { $0.role == "base" } ?? step.inputs.first)?.step
    }
}
