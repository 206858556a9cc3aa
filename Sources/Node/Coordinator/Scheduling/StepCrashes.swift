internal import CacheMap
internal import ClusterModel
internal import Interfaces
internal import OCI
internal import Solver
internal import Synchronization

/// Counts, for each step of one build, the nodes that crashed while they ran the step's process.
///
/// The coordinator cannot report its own crash. So it tells the client in advance which attempts run on it (`StepAttempt`).
final class StepCrashes: Sendable {
    /// Receives an attempt, and whether the client must count it as a crash if it loses this coordinator.
    typealias Listener = @Sendable (StepAttempt, _ counts: Bool) -> Void

    /// A step fails when this many nodes have crashed during it.
    static let nodesMax = 3

    private struct State {
        var running: Set<StepAttempt> = []
        var crashed: Set<StepAttempt> = []
    }

    private let coordinator: PeerID?
    private let listener: Listener
    private let state: Mutex<State>

    /// `earlier` are the crashes that earlier coordinators of the build reported, and their own.
    init(coordinator: PeerID? = nil, earlier: [StepAttempt] = [], listener: @escaping Listener = { _, _ in }) {
        self.coordinator = coordinator
        self.listener = listener
        state = Mutex(State(crashed: Set(earlier)))
    }

    /// The failure of a step that must not run again; nil if it may.
    func failure(of key: CacheKey) -> VertexFailure? {
        let names = state.withLock { $0.crashed.filter { $0.key == key.digest.hex }.map(\.nodeName) }.sorted()
        guard names.count >= Self.nodesMax else { return nil }
        return VertexFailure(
            "\(names.count) nodes crashed or became unreachable while they ran this step (\(names.joined(separator: ", "))), "
                + "so it is not retried; check their logs and kernel logs before you build again")
    }

    /// The step's process has started on a node.
    func began(_ key: CacheKey, on node: PeerID, named name: String) {
        let attempt = StepAttempt(key: key.digest.hex, node: node, nodeName: name)
        state.withLock { state in
            state.running.insert(attempt)
            if node == coordinator { listener(attempt, true) }
        }
    }

    /// The step has an outcome, or was cancelled, or the connection to the node `lost` has failed.
    func ended(_ key: CacheKey, lost: PeerID? = nil) {
        let key = key.digest.hex
        end(where: { $0.key == key }, isCrash: { $0.node == lost })
    }

    /// A node is gone; a node that `hasLeft` was stopped on purpose, even if its connection failed first.
    func nodeLost(_ node: PeerID, hasLeft: Bool) {
        end(where: { $0.node == node }, isCrash: { _ in !hasLeft })
        guard hasLeft else { return }
        state.withLock { state in
            for attempt in state.crashed where attempt.node == node {
                state.crashed.remove(attempt)
                listener(attempt, false)
            }
        }
    }

    /// The build ends at this coordinator, which has not crashed.
    func close() { end(where: { _ in true }, isCrash: { _ in false }) }

    private func end(where isEnded: (StepAttempt) -> Bool, isCrash: (StepAttempt) -> Bool) {
        state.withLock { state in
            for attempt in state.running where isEnded(attempt) {
                state.running.remove(attempt)
                if isCrash(attempt) { state.crashed.insert(attempt) }
                if isCrash(attempt) || attempt.node == coordinator {
                    listener(attempt, state.crashed.contains(attempt))
                }
            }
        }
    }
}
