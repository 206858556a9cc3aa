package import CacheMap
internal import LLB

/// The steps whose definition keys depend on the outcome of one lookup, so that a holder can look them up as well.
///
/// The keys after a `COPY` derive from its content key, which only its record reveals. Without a lookahead, each `COPY`
/// of an unchanged build would cost its own round trips.
package struct KeyLookahead: Hashable, Sendable {
    package static let stepsMax = 128
    /// The maximum number of inputs of a step; a wider one ends the lookahead.
    package static let inputsMax = 16
    /// The maximum size of all identities.
    fileprivate static let bytesMax = 128 << 10

    package enum Input: Hashable, Sendable {
        case key(CacheKey, output: Int)
        /// An earlier step: 0 is the one that is being looked up, and 1 is the first of `steps`.
        case step(Int, output: Int)
    }

    package struct Step: Hashable, Sendable {
        /// The serialized operation, as it enters the key.
        package var identity: [UInt8]
        package var inputs: [Input]
        /// Whether the solver will look it up; otherwise its definition key is canonical, and only that is needed.
        package var isLookedUp: Bool

        package init(identity: [UInt8], inputs: [Input], isLookedUp: Bool) {
            self.identity = identity
            self.inputs = inputs
            self.isLookedUp = isLookedUp
        }
    }

    package var steps: [Step]

    package init(_ steps: [Step] = []) { self.steps = steps }

    /// Makes the lookups that the solver will make once it knows the canonical key `first`.
    ///
    /// `lookUp` returns the canonical key of a definition key's record. The descendants of a miss are skipped.
    package func follow(from first: CacheKey, lookUp: (CacheKey) -> CacheKey?) {
        var keys = [0: first]
        for (index, step) in steps.enumerated() {
            let terms = step.inputs.compactMap { input -> CacheKeyDerivation.InputTerm? in
                switch input {
                case .key(let key, let output): .key(key, output: output)
                case .step(let earlier, let output): keys[earlier].map { .key($0, output: output) }
                }
            }
            guard terms.count == step.inputs.count else { continue }
            let key = CacheKeyDerivation.definitionKey(identity: step.identity, inputs: terms)
            keys[index + 1] = step.isLookedUp ? lookUp(key) : key
        }
    }
}

extension Solver {
    /// Returns the wanted descendants of a vertex that wait for nothing but its key.
    package func lookahead(after id: VertexID) -> KeyLookahead {
        guard live[id]?.key == nil else { return KeyLookahead() }
        var (steps, numbers, bytes) = ([KeyLookahead.Step](), [id: 0], 0)
        var waiting = (live[id]?.consumers ?? [])[...]
        while steps.count < KeyLookahead.stepsMax, let next = waiting.popFirst() {
            guard numbers[next] == nil, let vertex = live[next], vertex.state == .idle, vertex.isWanted,
                !vertex.ignoresCache, !vertex.ignoresDefinitionKey, vertex.inputs.count <= KeyLookahead.inputsMax
            else { continue }
            let inputs = vertex.inputs.compactMap { edge -> KeyLookahead.Input? in
                if let number = numbers[edge.vertex] { return .step(number, output: edge.output) }
                return live[edge.vertex]?.key.map { .key($0, output: edge.output) }
            }
            guard inputs.count == vertex.inputs.count else { continue }
            let identity = CacheKeyDerivation.identity(of: vertex.vertex.operation)
            bytes += identity.count
            guard bytes <= KeyLookahead.bytesMax else { break }
            steps.append(
                .init(identity: identity, inputs: inputs, isLookedUp: vertex.dependsOnContent || vertex.isResultWanted))
            numbers[next] = steps.count
            waiting += vertex.consumers
        }
        return KeyLookahead(steps)
    }
}
