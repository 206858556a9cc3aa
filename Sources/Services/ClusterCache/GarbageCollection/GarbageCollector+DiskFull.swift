internal import Cluster
internal import ContentStore
internal import Files
internal import Glibc
package import Interfaces
internal import Snapshots
internal import Worker

/// Retries of work that has failed on a full disk.
extension GarbageCollector {
    /// The maximum number of attempts.
    ///
    /// Before the last one, everything unused is evicted.
    private static let attemptsMax = 3
    /// With less free space than this, any error counts as a full disk.
    private static let fullBytes: Int64 = 1 << 20

    /// Runs `work`, and retries it after freeing space if it failed on a full disk.
    ///
    /// The caller must keep the work's inputs pinned. `progress` shows the wait for garbage collection.
    package nonisolated func retryingOnDiskFull<Value: Sendable>(
        _ progress: @escaping OperationContext.Progress, for work: () async throws -> Value
    ) async throws -> Value {
        var attempts = 0
        while true {
            do { return try await work() } catch {
                attempts += 1
                guard attempts < Self.attemptsMax, await isOutOfSpace(error) else { throw error }
                guard try await makeRoom(after: error, isLast: attempts + 1 == Self.attemptsMax, progress) else {
                    throw error
                }
            }
        }
    }

    /// Frees space after work has failed on a full disk; returns whether another attempt may succeed.
    ///
    /// Before the last attempt, it frees as much as it may.
    package nonisolated func makeRoom(
        after error: any Error, isLast: Bool, _ progress: @escaping OperationContext.Progress
    ) async throws -> Bool {
        let isForStep = error is OperationError
        let hasMore = try await WaitNotice.during(
            "the node's disk is full; running garbage collection before retrying", progress
        ) { _ in await reclaimAfterDiskFull(isLast: isLast, isForStep: isForStep) }
        return (hasMore || hasSpaceAgain(after: error)) && !Task.isCancelled
    }

    /// Whether a step saw a full disk that has space again, as when the step that filled it has ended.
    private nonisolated func hasSpaceAgain(after error: any Error) -> Bool {
        guard case OperationError.diskFull(_, _, _, let lowest) = error else { return false }
        return (disk()?.free ?? 0) >= lowest + Self.gainMin
    }

    /// Whether work failed for lack of disk space, judged by its error or by the remaining free space.
    package func isOutOfSpace(_ error: any Error) -> Bool {
        guard !(error is CancellationError) else { return false }
        if case OperationError.limitExceeded = error { return false }
        return Self.isDiskFull(error) || disk().map { $0.free < Self.fullBytes } ?? false
    }

    /// Whether an error reports a full disk.
    ///
    /// Other disk errors are excluded, because eviction cannot fix them.
    static func isDiskFull(_ error: any Error) -> Bool {
        switch error {
        case OperationError.diskFull, SnapshotError.diskFull, ContentStoreError.diskFull: true
        case OperationError.system(let error): error.code == ENOSPC
        case let error as SystemError: error.code == ENOSPC
        default: false
        }
    }
}
