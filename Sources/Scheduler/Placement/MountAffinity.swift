internal import ClusterModel
package import LLB
internal import OCI
internal import Solver

/// Places the concurrent steps of one build on one node if they use the same cache mount, unless it is `private`.
///
/// Such steps may rely on each other's files and locks. The affinity is only a preference: if the node cannot take
/// the step, another one is chosen.
struct MountAffinity: Sendable {
    /// The unfinished steps with shared mounts, in placement order.
    private var placed: [(request: PlacementRequest, node: PeerID)] = []

    /// Returns the node of a step that shares a mount with this one, preferring a step of the same platform.
    func node(for request: PlacementRequest) -> PeerID? {
        let siblings = placed.filter {
            $0.request.step?.group == request.step?.group
                && !$0.request.sharedMounts.isDisjoint(with: request.sharedMounts)
                && !request.constraints.excludedNodes.contains($0.node)
        }
        return (siblings.last { $0.request.constraints.platform == request.constraints.platform } ?? siblings.last)?
            .node
    }

    /// Records a placement.
    ///
    /// Returns whether the step joined another one and is therefore pinned to that node.
    mutating func add(_ request: PlacementRequest, on node: PeerID) -> Bool {
        guard !request.sharedMounts.isEmpty else { return false }
        defer { placed.append((request, node)) }
        return self.node(for: request) == node
    }

    /// Removes a step that has ended or was requeued.
    mutating func remove(_ vertex: VertexID) {
        if let index = placed.firstIndex(where: { $0.request.assignment.vertex == vertex }) { placed.remove(at: index) }
    }
}

extension PlacementRequest {
    /// The nodes that have the preferred branches of all those cache mounts of the segment that exist.
    var nodesWithMounts: Set<PeerID> {
        let existing = mountHolders.filter { !$0.isEmpty }
        return existing.reduce(Set(existing.first ?? [])) { $0.intersection($1) }
    }
}

extension Placement {
    /// The assumed time to copy a cache mount to a further node.
    private static let mountCopySeconds = 1.0

    /// Moves a node that has the segment's cache mounts to the front, if it is free and about as good as the best one.
    ///
    /// So a mount spreads only when its nodes are busy or lack large inputs.
    static func preferring(_ nodesWithMounts: Set<PeerID>, in ranked: [RankedCandidate]) -> [RankedCandidate] {
        guard let best = ranked.first, !nodesWithMounts.contains(best.candidate.peer) else { return ranked }
        let index = ranked.firstIndex {
            nodesWithMounts.contains($0.candidate.peer) && $0.candidate.freeSlots > 0
                && $0.scoreSeconds <= best.scoreSeconds + mountCopySeconds
                && $0.candidate.bytesToPull <= best.candidate.bytesToPull + smallInputBytesMax
        }
        guard let index else { return ranked }
        return [ranked[index]] + ranked[..<index] + ranked[(index + 1)...]
    }
}

extension Pb_Op {
    /// The ids of the step's cache mounts whose directory it shares with other steps, at once or in turns.
    package var sharedCacheMounts: Set<String> { Set(cacheMounts.filter { $0.sharing != .private }.map(\.id)) }
}
