package import ClusterModel
internal import Glibc
package import Interfaces
package import LLB
package import Snapshots
internal import Tasks

/// Runs LLB file ops: copy, mkfile, mkdir, rm and symlink.
package final class FileOperations: Sendable {
    private let snapshots: SnapshotStore

    package init(snapshots: SnapshotStore) { self.snapshots = snapshots }

    /// Runs the actions in order and commits one layer per output; the results are indexed by output, with nil for
    /// gaps.
    package func execute(
        _ op: Pb_FileOp, inputs: [LayerChain], context: OperationContext
    ) async throws -> [LayerChain?] {
        try Task.checkCancellation()
        let snapshots = snapshots
        let results = try await BlockingThread.run {
            try OperationError.ofOperation {
                let quota = WriteQuota(context.diskLimit)
                let run = try FileOperationRun(op, inputs: inputs, snapshots: snapshots, quota: quota)
                defer { run.release() }
                do { return try run.execute() } catch {
                    if let limit = quota.exceededLimit {
                        throw OperationError.limitExceeded(.disk(limit), arguments: [], code: nil)
                    }
                    if let onFailure = context.onFailure {
                        onFailure(run.commitPartialResults(), run.position)
                    }
                    throw error
                }
            }
        }
        try Task.checkCancellation()
        return results
    }
}
