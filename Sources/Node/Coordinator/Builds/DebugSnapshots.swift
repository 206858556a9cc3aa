internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import LLB
internal import OCI
internal import Snapshots
internal import Solver
internal import Synchronization

/// The trees that failed steps of a build had and left behind, by the ids under which its client may mount them.
///
/// A client can do so until it has given its result back: what fails later is not kept.
final class DebugSnapshots: Sendable {
    /// More failures than that many trees have are told without ids.
    static let treesMax = 1_024

    private struct State {
        var trees: [String: Assignment.Input] = [:]
        var isOpen = true
    }

    private let state = Mutex(State())
    /// Keeps what is on this node.
    private let held: LayerPins?

    /// Without `held` nothing is kept from being collected here.
    init(_ held: LayerPins? = nil) { self.held = held }

    /// Whether somebody may still look into a failure.
    var isOpen: Bool { state.withLock(\.isOpen) }

    /// The client has given its result back.
    func close() { state.withLock { $0.isOpen = false } }

    /// The build is over.
    func end() {
        state.withLock { state in
            state.isOpen = false
            state.trees = [:]
        }
        held?.release()
    }

    /// Keeps the trees of a failure and gives their ids, in the places where clients expect them.
    func details(of failure: VertexFailure, operation: Pb_Op) -> (inputs: [String], mounts: [String]) {
        // Only that input counts then; nothing was mounted.
        if failure.unreadInput != nil { return ([keep(failure.inputs.first)], []) }
        func ids(_ trees: [Assignment.Input?], _ places: some Sequence<Int>) -> [String] {
            places.map { keep(trees.indices.contains($0) ? trees[$0] : nil) }
        }
        switch operation.op {
        case .exec(let exec):
            let inputs = ids(failure.inputs, exec.mounts.map { Int($0.input) })
            // A step that never ran has left everything as it was.
            return (inputs, failure.left.isEmpty ? inputs : ids(failure.left, exec.mounts.indices))
        case .file(let file):
            return (ids(failure.inputs, operation.inputs.indices), ids(failure.left, file.actions.indices))
        default: return ([], [])
        }
    }

    /// Empty for what there is nothing to see of; equal trees have one id.
    private func keep(_ tree: Assignment.Input?) -> String {
        guard let tree, !tree.chain.layers.isEmpty else { return "" }
        let id = "failure-\(tree.chain.id.hex)"
        return state.withLock { state in
            guard state.isOpen, state.trees[id] != nil || state.trees.count < Self.treesMax else { return "" }
            if state.trees.updateValue(tree, forKey: id) == nil { _ = held?.hold(tree.chain.layers.map(\.id)) }
            return id
        }
    }

    /// Layers that other nodes have to keep for this build.
    func awaited(from selfID: PeerID) -> [PeerID: [Digest]] {
        var layers: [PeerID: [Digest]] = [:]
        for tree in state.withLock({ Array($0.trees.values) }) {
            for holder in tree.holders where holder != selfID {
                layers[holder, default: []] += tree.chain.layers.map(\.id)
            }
        }
        return layers
    }

    /// Brings a tree here, where `held` keeps it.
    func localTree(_ id: String, in held: LayerPins, _ fetcher: LayerFetcher) async throws -> LayerChain {
        guard let tree = state.withLock({ $0.trees[id] }) else { throw BuildError("no such ref: \(id)") }
        do {
            return try await fetcher.hold(SnapshotSelection(tree: tree, selections: nil), in: held)
        } catch is LayersUnavailable {
            throw BuildError(
                "the nodes that had the files of the failed step are gone or have evicted them; rerun the build")
        }
    }
}
