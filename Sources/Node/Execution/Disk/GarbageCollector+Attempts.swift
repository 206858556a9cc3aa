internal import ContentStore
internal import Files
internal import Glibc
package import Interfaces
internal import Snapshots
internal import Worker

/// Work that finds the disk full.
extension GarbageCollector {
    /// The last attempt begins when everything has gone that nobody uses.
    private static let attemptsMax = 3
    /// With less free space than this an error is one of the disk, whatever it says.
    private static let fullBytes: Int64 = 1 << 20

    /// Does work, and does it anew with more room if it found the disk full.
    ///
    /// What it needs has to stay meanwhile. `progress` shows the wait for more room.
    package nonisolated func makingRoom<Value: Sendable>(
        _ progress: @escaping OperationContext.Progress, for work: () async throws -> Value
    ) async throws -> Value {
        var attempts = 0
        while true {
            do { return try await work() } catch {
                attempts += 1
                guard attempts < Self.attemptsMax, await isForWantOfRoom(error) else { throw error }
                let isLast = attempts + 1 == Self.attemptsMax
                let isForStep = error is OperationError
                let hasMore = try await WaitNotice.during(
                    "making room on the node's disk, which was full; then it begins anew", progress
                ) { _ in await makeMoreRoom(isLast: isLast, isForStep: isForStep) }
                guard hasMore, !Task.isCancelled else { throw error }
            }
        }
    }

    /// Whether work failed for want of room, by its error or by what is left on the disk.
    package func isForWantOfRoom(_ error: any Error) -> Bool {
        guard !(error is CancellationError || error is WaitingSteps.GivenBack) else { return false }
        if case OperationError.limitExceeded = error { return false }
        return Self.isDiskFull(error) || freeBytes.map { $0 < Self.fullBytes } ?? false
    }

    /// Whether an error says that a disk has no room; one that is broken is not mended by removing things.
    static func isDiskFull(_ error: any Error) -> Bool {
        switch error {
        case OperationError.diskFull, SnapshotError.diskFull, ContentStoreError.diskFull: true
        case OperationError.system(let error): error.code == ENOSPC
        case let error as SystemError: error.code == ENOSPC
        default: false
        }
    }
}
