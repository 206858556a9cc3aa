package import ClusterModel
internal import Glibc
package import LLB
package import Interfaces
package import Snapshots
internal import Tasks

/// Runs file ops (LLB): copies, new files and directories, removals, links.
package final class FileOperations: Sendable {
    private let snapshots: SnapshotStore

    package init(snapshots: SnapshotStore) { self.snapshots = snapshots }

    /// Runs the op's actions in order and commits one layer per output: results by output index, nil where there is none.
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
