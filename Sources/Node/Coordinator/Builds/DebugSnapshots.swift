internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import LLB
internal import OCI
internal import Snapshots
internal import Solver
internal import Synchronization

/// The inputs and outputs of a build's failed steps, by the ids under which its client can mount them.
///
/// The client can mount them until it returns its result. Snapshots of later failures are not kept.
final class DebugSnapshots: Sendable {
    /// Beyond this number of snapshots, failures are reported without ids.
    static let treesMax = 1_024

    private struct State {
        var trees: [String: Assignment.Input] = [:]
        var isOpen = true
    }

    private let state = Mutex(State())
    /// Pins the snapshots that are on this node.
    private let held: LayerPins?

    /// Without `held`, local snapshots are not protected from garbage collection.
    init(_ held: LayerPins? = nil) { self.held = held }

    /// Whether the client can still inspect a failure.
    var isOpen: Bool { state.withLock(\.isOpen) }

    /// Called when the client has returned its result.
    func close() { state.withLock { $0.isOpen = false } }

    /// Called when the build has ended.
    func end() {
        state.withLock { state in
            state.isOpen = false
            state.trees = [:]
        }
        held?.release()
    }

    /// Keeps the snapshots of a failure and returns their ids, in the order that clients expect.
    func details(of failure: VertexFailure, operation: Pb_Op) -> (inputs: [String], mounts: [String]) {
        // Nothing was mounted, so only the unreadable input is relevant.
        if failure.unreadInput != nil { return ([keep(failure.inputs.first)], []) }
        func ids(_ trees: [Assignment.Input?], _ places: some Sequence<Int>) -> [String] {
            places.map { keep(trees.indices.contains($0) ? trees[$0] : nil) }
        }
        switch operation.op {
        case .exec(let exec):
            let inputs = ids(failure.inputs, exec.mounts.map { Int($0.input) })
            // A step that never started has not changed its inputs.
            return (inputs, failure.left.isEmpty ? inputs : ids(failure.left, exec.mounts.indices))
        case .file(let file):
            return (ids(failure.inputs, operation.inputs.indices), ids(failure.left, file.actions.indices))
        default: return ([], [])
        }
    }

    /// Returns the snapshot's id, which equal snapshots share; empty if it is empty or cannot be kept.
    private func keep(_ tree: Assignment.Input?) -> String {
        guard let tree, !tree.chain.layers.isEmpty else { return "" }
        let id = "failure-\(tree.chain.id.hex)"
        return state.withLock { state in
            guard state.isOpen, state.trees[id] != nil || state.trees.count < Self.treesMax else { return "" }
            if state.trees.updateValue(tree, forKey: id) == nil { _ = held?.hold(tree.chain.layers.map(\.id)) }
            return id
        }
    }

    /// The snapshots that their holders must keep for this build.
    var trees: [Assignment.Input] { state.withLock { Array($0.trees.values) } }

    /// Fetches a snapshot to this node, where `held` pins it.
    func localTree(_ id: String, in held: LayerPins, _ fetcher: LayerFetcher) async throws -> LayerChain {
        guard let tree = state.withLock({ $0.trees[id] }) else { throw BuildError("no such ref: \(id)") }
        do {
            return try await fetcher.hold(SnapshotSelection(tree: tree), in: held)
        } catch is LayersUnavailable {
            throw BuildError(
                "the nodes that had the files of the failed step are gone or have evicted them; rerun the build")
        }
    }
}
