internal import ClusterCache
internal import Execution
internal import Interfaces
internal import Solver

/// Says for people how far a drain has come.
struct DrainFormatter {
    private let node: String
    /// The things that a stop would cost now.
    private let remains: [String]
    private let tally: Replicator.Tally
    /// Why something has no copy.
    private let obstacle: String?

    init(node: String, _ sight: DrainState.Sight, _ results: Replicator, _ mounts: MountGiver) async {
        self.node = node
        let (tally, mountsLeft, mountObstacle) = await (results.tally, mounts.left, mounts.obstacle)
        self.tally = tally
        obstacle = tally.left > 0 ? tally.obstacle : mountsLeft > 0 ? mountObstacle : nil
        remains = [
            (sight.builds, "build", ""), (sight.steps, "step", ""),
            (tally.left, "result", " without a copy on a node in service"),
            (mountsLeft, "cache mount", " without a copy on a node in service"),
        ].filter { $0.0 > 0 }.map { Self.count($0.0, $0.1) + $0.2 }
    }

    private static func count(_ count: Int, _ thing: String) -> String { "\(count) \(thing)\(count == 1 ? "" : "s")" }

    var underWay: DrainProgress {
        let state = remains.isEmpty ? "looks for results to hand over" : "has " + remains.joined(separator: ", ")
        return DrainProgress(.underWay, "node \(node) is draining: it \(state)")
    }

    /// `limit` is the time after which the drain was cut off, if it was.
    func last(after limit: Duration?) -> DrainProgress {
        guard limit != nil || !remains.isEmpty else {
            let moved = tally.bytes < 10_000_000 ? "\(tally.bytes / 1_000) kB" : "\(tally.bytes / 1_000_000) MB"
            let results = "other nodes have its \(Self.count(tally.kept, "result")), for which \(moved) moved"
            return DrainProgress(.complete, "node \(node) is drained: \(tally.kept == 0 ? "it has no results" : results)")
        }
        var text = "node \(node) is not drained" + (limit.map { " after \($0.components.seconds) s" } ?? "")
        text += remains.isEmpty ? ": it may have only copies of results" : ": it has " + remains.joined(separator: ", ")
        if let obstacle { text += " (\(obstacle))" }
        return DrainProgress(.incomplete, text)
    }
}
