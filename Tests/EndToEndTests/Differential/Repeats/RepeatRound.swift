internal import ClusterModel

/// A build, and the fault that makes the cluster repeat a part of it.
struct RepeatRound: Hashable, CustomStringConvertible {
    enum Fault {
        case killRunner, stopRunner, freezeRunner, killCoordinator, stopCoordinator, memory, eviction
        /// The coordinator loses its client without noticing, and continues after the next commit has been pushed.
        case lateCoordinator
    }

    let build: RepeatedBuild.Kind
    let fault: Fault

    var description: String { "\(build) with \(fault)" }

    /// All rounds, with their frequency in a long run; `lateCoordinator` takes half a minute.
    private static let weights: [(RepeatedBuild.Kind, Fault, Int)] = [
        (.download, .killRunner, 4), (.download, .stopRunner, 3), (.download, .freezeRunner, 1),
        (.download, .killCoordinator, 3), (.download, .memory, 4), (.bake, .killRunner, 3),
        (.bake, .killCoordinator, 3), (.bake, .eviction, 4), (.output, .killCoordinator, 2),
        (.output, .stopCoordinator, 2), (.push, .killCoordinator, 2), (.push, .lateCoordinator, 1),
    ]

    struct Generator: SeededGenerator {
        var random: SplitMix64

        /// Without a count, it returns each round once.
        mutating func rounds(count: Int?, of kind: RepeatedBuild.Kind?) -> [RepeatRound] {
            var deck = weights.filter { $0.0 == kind ?? $0.0 }.flatMap {
                Array(repeating: RepeatRound(build: $0, fault: $1), count: count == nil ? 1 : $2)
            }
            if let count { return (0..<count).map { _ in pick(deck) } }
            return deck.indices.map { _ in deck.remove(at: number(0...deck.count - 1)) }
        }
    }
}
