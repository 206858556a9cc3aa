package import ClusterModel
internal import Glibc
package import Interfaces
package import LLB
package import Snapshots
internal import Tasks

/// Runs the LLB ops that need no container: file ops (copy, mkfile, mkdir, rm and symlink), merges and diffs.
package final class FileOperations: Sendable {
    private let snapshots: SnapshotStore

    package init(snapshots: SnapshotStore) { self.snapshots = snapshots }

    /// Runs the actions in order and commits one layer per output; the results are indexed by output, with nil for
    /// gaps.
    package func execute(
        _ op: Pb_FileOp, inputs: [LayerChain], context: OperationContext
    ) async throws -> [LayerChain?] {
        try Task.checkCancellation()
        let (snapshots, quota) = (snapshots, WriteQuota(context.diskLimit))
        let work: @Sendable () throws -> [LayerChain?] = {
            try OperationError.ofOperation {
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
        let results = try await withTaskCancellationHandler {
            try await BlockingThread.run(work)
        } onCancel: {
            quota.cancel()
        }
        try Task.checkCancellation()
        return results
    }

    /// Stacks snapshots, with the first input at the bottom.
    package func merge(_ op: Pb_MergeOp, inputs: [LayerChain]) async throws -> LayerChain {
        let chains = try op.inputs.map { try inputs.input($0.input, of: "merge") }
        return try await BlockingThread.run { [snapshots] in
            try DerivedSnapshots(in: snapshots, chargedTo: .current).merge(chains)
        }
    }

    /// Computes the changes from one snapshot to another, with deletions as whiteouts; input -1 is scratch.
    package func diff(_ op: Pb_DiffOp, inputs: [LayerChain]) async throws -> LayerChain {
        let lower = try op.lower.input < 0 ? .scratch : inputs.input(op.lower.input, of: "diff")
        let upper = try op.upper.input < 0 ? .scratch : inputs.input(op.upper.input, of: "diff")
        return try await BlockingThread.run { [snapshots] in
            try DerivedSnapshots(in: snapshots, chargedTo: .current).diff(lower: lower, upper: upper)
        }
    }
}

extension [LayerChain] {
    /// Returns one of an op's inputs; `subject` names what refers to it.
    func input(_ index: Int64, of subject: String) throws(OperationError) -> LayerChain {
        guard indices.contains(Int(index)) else {
            throw .invalid("\(subject): input \(index) is out of range; the op has \(count)")
        }
        return self[Int(index)]
    }
}
