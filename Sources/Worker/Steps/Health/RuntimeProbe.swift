package import ClusterModel
internal import Files
internal import Glibc
internal import Interfaces
internal import LLB
package import OCI
package import Snapshots
internal import Synchronization
internal import Tasks

/// A prerequisite for running steps that a node lacks.
package struct MissingCapability: Error, Hashable, Sendable, CustomStringConvertible {
    package var fault: NodeFault
    /// The error message of the system or the runtime.
    package var reason: String

    package var description: String { "\(fault) (\(reason))" }
}

/// Runs an empty container to test everything that steps need: disk, overlayfs, cgroups and the OCI runtime.
package final class RuntimeProbe: Sendable {
    private static let program = "exit"

    private let steps: ContainerExecutor
    private let snapshots: SnapshotStore
    private let current = Mutex<Digest?>(nil)

    package init(steps: ContainerExecutor, snapshots: SnapshotStore) {
        self.steps = steps
        self.snapshots = snapshots
    }

    /// The temporary layer of the running probe, which does not belong to the node's cache.
    package var probeLayer: Digest? { current.withLock(\.self) }

    /// Returns the missing prerequisite, or nil if steps can run.
    ///
    /// - Throws: `CancellationError` only.
    package func run() async throws -> MissingCapability? {
        guard let program = EmptyProgram.file else { return nil }
        let layer: LayerDescriptor
        do {
            layer = try await BlockingThread.run { try self.makeLayer(program) }
        } catch {
            return storageFailure(error)
        }
        current.withLock { $0 = layer.id }
        // If a step has started to use the layer, it remains until the next prune.
        defer {
            try? snapshots.removeTemporary(layer.id)
            current.withLock { $0 = nil }
        }
        var root = Pb_Mount()
        root.dest = "/"
        root.output = -1
        var op = Pb_ExecOp()
        op.mounts = [root]
        op.meta.args = ["/" + Self.program]
        op.meta.cwd = "/"
        // A rootless node without an uplink rejects only steps that need a network.
        if UserNamespace.current != nil { op.network = .none }
        do {
            _ = try await steps.execute(
                op, platform: nil, resources: nil, inputs: [LayerChain([layer])], context: OperationContext())
            return nil
        } catch let error as CancellationError {
            throw error
        } catch {
            try Task.checkCancellation()
            return runtimeFailure(error)
        }
    }

    private func makeLayer(_ program: [UInt8]) throws -> LayerDescriptor {
        let work = try snapshots.prepare(over: .scratch)
        do {
            try RunDirectory.write(program, to: "\(work.path)/\(Self.program)", mode: 0o755)
            // A fixed time makes the layer identical for every probe.
            utimensat(AT_FDCWD, "\(work.path)/\(Self.program)", [timespec(), timespec()], 0)
        } catch {
            snapshots.discard(work)
            throw error
        }
        return try snapshots.commit(work) ?? snapshots.emptyLayer()
    }

    private func storageFailure(_ error: any Error) -> MissingCapability {
        // If a plain file can be written, the overlay mount is at fault.
        let probe = "\(snapshots.root)/trial"
        defer { unlink(probe) }
        do {
            try RunDirectory.write([0], to: probe)
        } catch {
            return MissingCapability(fault: .disk, reason: "\(error)")
        }
        if case SnapshotError.diskFull = error { return MissingCapability(fault: .disk, reason: "\(error)") }
        return MissingCapability(fault: .overlay, reason: "\(error)")
    }

    private func runtimeFailure(_ error: any Error) -> MissingCapability {
        switch error {
        case OperationError.runtimeMissing: MissingCapability(fault: .runtime, reason: "\(error)")
        case OperationError.diskFull, SnapshotError.diskFull: MissingCapability(fault: .disk, reason: "\(error)")
        default:
            MissingCapability(
                fault: steps.canCreateCgroups ? .runtime : .cgroups,
                reason: Self.reason(error) + steps.maskedProcRemedy)
        }
    }

    /// Returns the runtime's message without the probe's command, which the user did not specify.
    private static func reason(_ error: any Error) -> String {
        switch error {
        case OperationError.notStarted(_, let reason): reason
        case OperationError.exit(_, let code): "an empty container exited with code \(code)"
        default: "\(error)"
        }
    }
}
