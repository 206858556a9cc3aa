internal import ClusterModel
package import LLB
internal import OCI
internal import Solver

/// Keeps the concurrent steps of one build that have a `shared` cache mount in common on one node.
///
/// Such steps may rely on each other's files and file locks while they run. It is a preference: a node that cannot take
/// the step is passed over like the node of a segment.
struct MountAffinity: Sendable {
    /// Steps with shared mounts that were placed and have not come back, the latest last.
    private var placed: [(request: PlacementRequest, node: PeerID)] = []

    /// The node of a step that shares a mount with this one; a step of the same platform is preferred.
    func node(for request: PlacementRequest) -> PeerID? {
        let siblings = placed.filter {
            $0.request.step?.build == request.step?.build
                && !$0.request.sharedMounts.isDisjoint(with: request.sharedMounts)
                && !request.constraints.excludedNodes.contains($0.node)
        }
        return (siblings.last { $0.request.constraints.platform == request.constraints.platform } ?? siblings.last)?
            .node
    }

    /// Notes a placement; returns whether the step has joined another one, and must stay in that node's queue.
    mutating func add(_ request: PlacementRequest, on node: PeerID) -> Bool {
        guard !request.sharedMounts.isEmpty else { return false }
        defer { placed.append((request, node)) }
        return self.node(for: request) == node
    }

    /// Notes that a step has ended, or was given back.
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
