internal import Cluster
internal import Synchronization

/// Does some work for as long as anybody looks, and not otherwise.
final class SubscriberCount: Sendable {
    /// So many look already that no more may.
    struct Full: Error, CustomStringConvertible {
        let limit: Int

        var description: String { "\(limit) watch this node already; close a page, or look at another node" }
    }

    private let limit: Int
    private let jobs: TaskRegistry
    private let state = Mutex((watchers: 0, isWorking: false))

    init(limit: Int, jobs: TaskRegistry) {
        self.limit = limit
        self.jobs = jobs
    }

    /// Whether anybody looks: the work asks that now and then, and ends if not.
    var isWanted: Bool { state.withLock { $0.watchers > 0 } && !Task.isCancelled }

    /// Counts a watcher while `body` runs, and starts `work` unless it runs.
    func during(_ body: () async throws -> Void, work: @escaping @Sendable () async -> Void) async throws {
        let isFirst = try state.withLock { state in
            guard state.watchers < limit else { throw Full(limit: limit) }
            state.watchers += 1
            return !exchange(&state.isWorking, with: true)
        }
        defer { state.withLock { $0.watchers -= 1 } }
        if isFirst {
            jobs.start { [self] in
                // Somebody may come while the work ends.
                repeat { await work() } while goesOn()
            }
        }
        try await body()
    }

    private func goesOn() -> Bool {
        state.withLock { state in
            state.isWorking = state.watchers > 0 && !Task.isCancelled
            return state.isWorking
        }
    }
}
