internal import CacheMap
internal import CacheMounts
internal import CacheRecords
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import OCI
internal import Solver
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Replicates the results that only a build's coordinator has to another node: the shell of `CheckpointPolicy`.
final class CheckpointReplicator: Sendable {
    private let build: BuildID
    private let store: RecordStore
    private let dialer: any PeerDialer
    private let jobs: TaskRegistry
    private let mounts: ClusterMounts
    private let results = Mutex(CheckpointPolicy())
    /// The completion of the last checkpoint, and the time until which a step waits for it.
    private let last = Mutex<(end: Promise<Void>, until: ContinuousClock.Instant)?>(nil)

    /// Creates a replicator for the build with this reference.
    init(build: String, stores: NodeStores, mounts: ClusterMounts, dialer: any PeerDialer, jobs: TaskRegistry) {
        self.build = BuildID(build)
        store = stores.records
        self.dialer = dialer
        self.jobs = jobs
        self.mounts = mounts
    }

    /// Runs a step of the build on this node, after earlier results are replicated or that has timed out.
    ///
    /// The step's result will be recorded under `key`.
    func running(
        _ key: CacheKey, _ step: () async throws -> StepRequest.Outcome
    ) async throws -> StepRequest.Outcome {
        var made: (key: CacheKey, seconds: Double)?
        begin(results.withLock { $0.placed() })
        defer { begin(results.withLock { $0.ended(making: made) }) }
        if let (end, until) = last.withLock({ $0 }), end.outcome == nil, until > .now {
            _ = try await withTimeout(until - .now) { try await end.value }
        }
        let outcome = try await step()
        if case .finished(_, merged: false, _, let seconds) = outcome { made = (key, seconds) }
        return outcome
    }

    private func begin(_ batch: CheckpointPolicy.Batch?) {
        guard let batch else { return }
        let end = Promise<Void>()
        last.withLock { $0 = (end, .now + batch.timeout) }
        jobs.start { [self] in
            if await !replicate(batch) { results.withLock { $0.refused(batch) } }
            end.fulfil(())
        }
    }

    /// Replicates a batch, and returns whether one node has stored all of it.
    private func replicate(_ batch: CheckpointPolicy.Batch) async -> Bool {
        // Mounts come first: the step of a result that survives without its writes has to run again anyway.
        let mountReplicator = MountReplicator(mounts)
        await mountReplicator.runPass(for: build)
        return await ReplicationClient.checkpoint(
            batch.keys, of: Digest.of(build.rawValue.utf8), bytesMax: batch.bytesMax, from: store, dialer: dialer)
    }
}
