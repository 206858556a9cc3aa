internal import BuildSimulation
internal import Foundation

/// The results of simulated builds, with one outcome per seed.
struct BuildsTable: CustomStringConvertible {
    var outcomes: [BuildOutcome]

    var description: String {
        figures.map { name, value in
            name + String(repeating: " ", count: max(1, 52 - name.count - value.count)) + value
        }.joined(separator: "\n")
    }

    private var figures: [(String, String)] {
        let sum = outcomes.reduce(into: BuildOutcome()) { $0.add($1) }
        let text = { (value: Double, digits: Int) in String(format: "%.\(digits)f", value) }
        let seeds = Double(outcomes.count)
        return [
            ("images", "\(sum.images)"),
            ("failed builds", "\(sum.failures.count)"),
            ("images per hour", text(Double(sum.images) * 3_600 / max(1, sum.seconds), 0)),
            ("executions", "\(sum.executions)"),
            ("  of a key that had run before", "\(sum.repeats)"),
            ("steps requeued", "\(sum.moves)"),
            ("MB moved per image", text(Double(sum.bytesMoved) / 1e6 / Double(max(1, sum.images)), 0)),
            ("layers evicted", "\(sum.layersCollected)"),
            ("nodes drained", "\(sum.drains)"),
            ("seconds in queues per execution", text(sum.waitSeconds / Double(max(1, sum.executions)), 1)),
            ("seconds per build", text(sum.buildSeconds / Double(max(1, sum.images + sum.failures.count)), 1)),
            ("  per small build", text(sum.smallSeconds / Double(max(1, sum.smallBuilds)), 1)),
            ("  of the slowest small build", text(sum.smallSecondsMax, 1)),
            ("seconds per seed", text(sum.seconds / seeds, 1)),
            ("  lower bound", text(sum.boundSeconds / seeds, 1)),
            ("time / lower bound", text(sum.ratio, 3)),
            ("  of the worst seed", text(outcomes.map(\.ratio).max() ?? 1, 3)),
            ("seeds that violate an invariant", "\(outcomes.count { !$0.violations.isEmpty })"),
        ]
    }
}
