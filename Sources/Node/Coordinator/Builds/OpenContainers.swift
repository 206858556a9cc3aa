internal import Interfaces
internal import Synchronization
internal import Worker

/// The containers that the client of a build has started and not released.
final class OpenContainers: Sendable {
    /// How many there may be at once: each holds mounts, and what a client forgets stays until its build ends.
    static let containersMax = 64

    private struct State {
        var containers: [ObjectIdentifier: GatewayContainer] = [:]
        var isOver = false
    }

    private let state = Mutex(State())

    /// Keeps a container for the end; false when there are too many, or the build is over.
    func add(_ container: GatewayContainer) -> Bool {
        state.withLock { state in
            guard !state.isOver, state.containers.count < Self.containersMax else { return false }
            state.containers[ObjectIdentifier(container)] = container
            return true
        }
    }

    func remove(_ container: GatewayContainer) {
        state.withLock { $0.containers[ObjectIdentifier(container)] = nil }
    }

    /// Releases all, and takes no more.
    func end() async {
        let containers = state.withLock { state in
            state.isOver = true
            return Array(state.containers.values)
        }
        await withDiscardingTaskGroup { group in
            for container in containers { group.addTask { try? await container.release() } }
        }
    }
}
