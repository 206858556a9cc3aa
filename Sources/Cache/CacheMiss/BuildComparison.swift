internal import Transfer

/// Compares a build with earlier builds to explain the cache miss of each step.
package struct BuildComparison: Sendable {
    /// The maximum number of reasons reported per step.
    package static let reasonsMax = 20

    /// A build as stored in its history record.
    package struct Build: Sendable {
        package let reference: String
        package let inputs: BuildInputs
        /// Build arguments by name; the value is nil if it is secret.
        let arguments: [String: String?]

        package init(reference: String, inputs: BuildInputs, arguments: [String: String?]) {
            self.reference = reference
            self.inputs = inputs
            self.arguments = arguments
        }
    }

    private let build: Build
    private let earlier: [(build: Build, counterparts: [Int?])]

    /// Creates a comparison; `earlier` is ordered with the most similar build first.
    package init(_ build: Build, earlier: [Build]) {
        self.build = build
        self.earlier = earlier.map { ($0, StepMatching.counterparts(of: build.inputs.steps, in: $0.inputs.steps)) }
    }

    func name(ofStep index: Int) -> String { build.inputs.steps[index].name }

    /// Returns the reasons for a step's cache miss and the build it was compared with.
    ///
    /// A step that did not run has no reasons.
    package func reasons(ofStep index: Int) -> (against: String?, reasons: [CacheMissReason]) {
        let step = build.inputs.steps[index]
        guard step.outcome != .cached, step.outcome != .read else { return (nil, []) }
        guard !step.ignoresCache else {
            return (nil, [CacheMissReason(.noCache, "", "the cache was disabled with --no-cache or --no-cache-filter")])
        }
        guard step.expiry != .own else {
            return (nil, [CacheMissReason(.expired, "", "its cached result had expired (--cache-ttl)")])
        }
        for (other, _) in earlier where !step.key.isEmpty {
            guard let same = other.inputs.steps.first(where: { $0.key == step.key && $0.outcome.hasResult }) else {
                continue
            }
            guard step.expiry != .inherited else {
                let text = "it is built on a step whose cached result had expired (--cache-ttl)"
                return (other.reference, [CacheMissReason(.expired, "", text)])
            }
            guard step.expiry != .lostWrites else {
                let text =
                    "a later step needed files in a cache mount that no node had; this step or an earlier one writes them"
                return (other.reference, [CacheMissReason(.collected, "", text)])
            }
            // A very recent result is obtained through its claim, before the cache map advertises it.
            guard step.outcome != .unfinished, step.outcome != .shared else { return (other.reference, []) }
            let holder = same.node.isEmpty ? "its node" : "node \(same.node)"
            let text =
                "nothing changed, but no node had its result: it was garbage-collected or pruned, or \(holder) is unavailable"
            return (other.reference, [CacheMissReason(.collected, "", text)])
        }
        for (other, counterparts) in earlier {
            guard let old = counterparts[index] else { continue }
            var walk = DependencyWalk(new: build, old: other, counterparts: counterparts)
            return (other.reference, walk.reasons(of: index, against: old))
        }
        let text =
            earlier.isEmpty ? "the history has no similar earlier build" : "the step is new in this build"
        return (earlier.first?.build.reference, [CacheMissReason(.neverBuilt, "", text)])
    }
}

/// Follows the differing inputs of a step back to the earliest changes.
private struct DependencyWalk {
    typealias Pair = (new: Int, old: Int)

    let new: BuildComparison.Build
    let old: BuildComparison.Build
    let counterparts: [Int?]
    var found: [(step: Int, reason: CacheMissReason)] = []
    var open: [Pair] = []
    /// Inputs that were produced differently, where it is unknown whether the files that the step reads differ.
    var uncertain: [Pair] = []

    mutating func reasons(of index: Int, against other: Int) -> [CacheMissReason] {
        open = [(index, other)]
        var seen: Set<Int> = []
        while let pair = open.popLast() ?? (found.isEmpty ? uncertain.popLast() : nil) {
            if seen.insert(pair.new).inserted { compare(pair, isTarget: pair.new == index) }
        }
        // A changed variable affects all later steps, so only the first one is reported.
        var reported: Set<String> = []
        let reasons = found.sorted { $0.step < $1.step }.compactMap { step, reason -> CacheMissReason? in
            guard reported.insert(reason.kind == .command ? "\(step)" : reason.text).inserted else { return nil }
            var reason = reason
            if step != index { reason.origin = new.inputs.steps[step].name }
            return reason
        }
        guard !reasons.isEmpty else { return [Self.unchanged(old.inputs.steps[other].outcome)] }
        let rest = reasons.count - BuildComparison.reasonsMax
        return reasons.prefix(BuildComparison.reasonsMax)
            + (rest > 0 ? [CacheMissReason(.more, "", "and \(rest) more")] : [])
    }

    /// All changes in Git's own directory are one reason, which comes with every commit.
    private static func reason(_ path: String, _ change: String) -> CacheMissReason {
        let names: [Substring] = path.split(separator: "/")
        guard let end = names.firstIndex(of: ".git"), end < names.count - 1 else {
            return CacheMissReason(.file, path, "\(path) \(change)")
        }
        let directory: String = names[...end].joined(separator: "/")
        return CacheMissReason(.file, directory, "\(directory) changed; add it to .dockerignore if no step reads it")
    }

    private static func unchanged(_ outcome: StepRecord.Outcome) -> CacheMissReason {
        switch outcome {
        case .failed: CacheMissReason(.neverBuilt, "", "nothing changed, but the step failed in the earlier build")
        case .unfinished:
            CacheMissReason(.neverBuilt, "", "nothing changed, but the earlier build ended before this step did")
        default: CacheMissReason(.option, "", "its cache key changed, but the build records show no difference")
        }
    }

    private mutating func compare(_ pair: Pair, isTarget: Bool) {
        let (step, before) = (new.inputs.steps[pair.new], old.inputs.steps[pair.old])
        var own = changedFacts(step, before)
        if !step.key.isEmpty, step.key == before.key {
            if !isTarget { own = [CacheMissReason(.step, step.name, "it ran again and produced different files")] }
            return found += own.map { (pair.new, $0) }
        }
        if own.isEmpty, step.inputs.count == before.inputs.count, step.operation != before.operation {
            own = [CacheMissReason(.option, "", "an option of the step, or the order of its variables, changed")]
        }
        if own.isEmpty, step.operation.isEmpty, !step.key.isEmpty, !before.key.isEmpty {
            own = [CacheMissReason(step.kind == "image" ? .image : .source, step.name, "its content changed")]
        }
        found += own.map { (pair.new, $0) }
        for input in step.inputs {
            guard let other = before.inputs.first(where: { $0.role == input.role }) else {
                if input.role == "base" { replaced(nil, by: input.step, in: pair.new) }
                continue
            }
            compare(input, other, of: pair.new)
        }
        if !step.inputs.contains(where: { $0.role == "base" }), before.inputs.contains(where: { $0.role == "base" }) {
            found.append((pair.new, CacheMissReason(.step, "", "it now starts from an empty file system")))
        }
    }

    private mutating func compare(_ input: StepRecord.Input, _ other: StepRecord.Input, of index: Int) {
        let (producer, before) = (new.inputs.steps[input.step], old.inputs.steps[other.step])
        if let listing = input.listing, let earlier = other.listing {
            let changes = new.inputs.listings[listing].changes(since: old.inputs.listings[earlier])
            // If the source paths changed, that reason already explains the different files.
            if !found.contains(where: { $0.step == index && $0.reason.subject == "the source" }) {
                found += changes.map { (index, Self.reason($0.path, $0.text)) }
            }
            if input.isContent || !changes.isEmpty { return }
        }
        let isKnown = !input.content.isEmpty && !other.content.isEmpty
        guard isKnown ? input.content != other.content : producer.key.isEmpty || producer.key != before.key else {
            return
        }
        guard counterparts[input.step] == other.step || producer.inputs.isEmpty && producer.kind == before.kind else {
            return replaced(before, by: input.step, in: index)
        }
        if input.isContent, !isKnown {
            uncertain.append((input.step, other.step))
        } else {
            open.append((input.step, other.step))
        }
    }

    /// Records that the step at `index` takes its input from a different step than before.
    private mutating func replaced(_ before: StepRecord?, by producer: Int, in index: Int) {
        let name = new.inputs.steps[producer].name
        guard counterparts[producer] != nil else {
            return found.append((producer, CacheMissReason(.step, name, "the step is new in this build")))
        }
        let earlier = before.map { "`\($0.title.text)`" } ?? "an empty file system"
        let text = "it now follows `\(new.inputs.steps[producer].title.text)` instead of \(earlier)"
        found.append((index, CacheMissReason(.step, name, text)))
    }

    private func changedFacts(_ step: StepRecord, _ before: StepRecord) -> [CacheMissReason] {
        func byName(_ facts: [StepRecord.Fact]) -> [String: StepRecord.Fact] {
            Dictionary(facts.map { ("\($0.kind.rawValue) \($0.subject)", $0) }) { _, last in last }
        }
        let (now, then) = (byName(step.facts), byName(before.facts))
        return Set(now.keys).union(then.keys).sorted().compactMap { name in
            guard let fact = now[name] ?? then[name], now[name]?.fingerprint != then[name]?.fingerprint else {
                return nil
            }
            var (kind, subject) = (fact.kind, fact.subject)
            var values = (then[name]?.displayValue ?? "", now[name]?.displayValue ?? "")
            if kind == .variable {
                let given = (old.arguments[subject], new.arguments[subject])
                // If both builds passed the same argument, then its default or an ENV instruction changed the variable.
                if given.0 != given.1 || given.0 == .some(nil) { kind = .argument }
                if kind == .argument, given.0 != .some(nil), given.1 != .some(nil) {
                    values = (Self.quoted(given.0 ?? nil), Self.quoted(given.1 ?? nil))
                }
                subject = (kind == .argument ? "the build argument " : "the variable ") + subject
            } else if kind == .command, step.kind == "exec", step.title.text != before.title.text {
                return CacheMissReason(kind, subject, "the command changed; it was `\(before.title.text)`")
            }
            let change =
                then[name] == nil
                ? "was added"
                : now[name] == nil
                    ? "was removed" : values.0 == values.1 ? "changed" : "changed from \(values.0) to \(values.1)"
            return CacheMissReason(kind, fact.subject, "\(subject) \(change)")
        }
    }

    private static func quoted(_ value: String?) -> String { value.map { "\"\($0.prefix(100))\"" } ?? "its default" }
}
