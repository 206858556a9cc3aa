internal import ClusterModel
package import LLB
internal import OCI
internal import Solver

/// Places the concurrent steps of one build on one node if they use the same `shared` cache mount.
///
/// Such steps may rely on each other's files and file locks. The affinity is only a preference: if the node cannot take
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

extension Pb_Op {
    /// The cache mounts of a step; empty for other operations.
    package var cacheMounts: [Pb_CacheOpt] {
        guard case .exec(let exec) = op else { return [] }
        return exec.mounts.filter { $0.mountType == .cache }.map(\.cacheOpt)
    }

    /// The ids of the step's cache mounts with `sharing=shared`.
    package var sharedCacheMounts: Set<String> { Set(cacheMounts.filter { $0.sharing == .shared }.map(\.id)) }
}
