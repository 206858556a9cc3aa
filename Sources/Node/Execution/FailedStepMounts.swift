internal import ClusterModel
internal import Interfaces
internal import Solver
internal import Synchronization

/// What a failed operation left behind on this node, until its failure is told.
final class FailedStepMounts: Sendable {
    private let state = Mutex<(trees: [LayerChain?], action: Int?)>(([], nil))

    /// Takes it from the operation.
    var taker: OperationContext.LeaveBehind {
        { [self] trees, action in state.withLock { $0 = (trees, action) } }
    }

    /// Adds it to the failure that it belongs to.
    func add(to failure: inout VertexFailure, holder: PeerID) {
        let (trees, action) = state.withLock(\.self)
        failure.left = trees.map { tree in tree.map { .init(chain: $0, holders: [holder]) } }
        failure.action = action
    }
}
