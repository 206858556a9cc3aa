package import ClusterModel
internal import Files
internal import Glibc
internal import Interfaces
internal import LLB
package import OCI
package import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer

/// A prerequisite for running steps that a node lacks.
package struct MissingCapability: Error, Hashable, Sendable, CustomStringConvertible {
    package var fault: NodeFault
    /// The error message of the system or the runtime.
    package var reason: String
    /// Whether the self-test gave a wrong result or timed out, so that steps are refused without repeating it.
    package var isConclusive: Bool

    package init(fault: NodeFault, reason: String, isConclusive: Bool = false) {
        self.fault = fault
        self.reason = reason
        self.isConclusive = isConclusive
    }

    package var description: String { "\(fault) (\(reason))" }
}

/// Runs the node's self-test: a step with a known result, which needs the disk, overlayfs, cgroups and the OCI runtime.
package final class RuntimeProbe: Sendable {
    /// The step takes less than a second, unless the runtime hangs.
    private static let timeout = Duration.seconds(60)
    /// The most output that the reason of a failure quotes.
    private static let outputBytesMax = 300

    private let steps: ContainerExecutor
    private let snapshots: SnapshotStore
    private let current = Mutex<[Digest]>([])
    /// The part of `environment` that cannot change while the node runs.
    private let machine: String

    package init(steps: ContainerExecutor, snapshots: SnapshotStore) {
        self.steps = steps
        self.snapshots = snapshots
        let store = stat.of(snapshots.root) ?? stat()
        machine = """
            boot \(FileDescriptor.text(at: "/proc/sys/kernel/random/boot_id")?.dropLast() ?? "")
            store \(store.st_dev) \(store.st_ino)
            node \(stat.of("/proc/self/exe", followingLinks: true)?.version ?? [])
            """
    }

    /// The temporary layers of the running self-test, which do not belong to the node's cache.
    package var probeLayers: [Digest] { current.withLock(\.self) }

    /// A text that changes with the kernel, the file system, and the executables of the node and the runtime.
    package var environment: String {
        "\(machine)\nruntime \(runtimePath) \(stat.of(runtimePath, followingLinks: true)?.version ?? [])\n"
    }

    /// The `environment` in which an earlier process passed the self-test, if it was the last to run it.
    package var passedEnvironment: String? {
        // A script stays the same when the program that it calls is replaced.
        let start = try? FileDescriptor.open(runtimePath, O_RDONLY).bytes(at: 0, count: 2, name: runtimePath)
        return start == Array("#!".utf8) ? nil : FileDescriptor.text(at: recordPath)
    }

    private var runtimePath: String { (try? ContainerRuntime(configured: steps.configuration.runtimePath))?.path ?? "" }
    private var recordPath: String { steps.configuration.root + "/self-test" }

    /// Returns the missing prerequisite, or nil if steps give correct results.
    ///
    /// - Throws: `CancellationError` only.
    package func run() async throws -> MissingCapability? {
        let tested = environment
        let missing = try await test()
        if missing != nil {
            unlink(recordPath)
        } else if FileDescriptor.text(at: recordPath) != tested {
            // If this fails, the first step of the next process waits for the test.
            try? RunDirectory.write(Array(tested.utf8), to: recordPath)
        }
        return missing
    }

    private func test() async throws -> MissingCapability? {
        // If a step has started to use a layer, it remains until the next prune.
        defer {
            for layer in probeLayers { try? snapshots.removeTemporary(layer) }
            current.withLock { $0 = [] }
        }
        let step: SelfTestStep
        let base: LayerDescriptor
        do { (step, base) = try await BlockingThread.run { try self.prepare() } } catch { return storageFailure(error) }
        let output = Mutex<[UInt8]>([])
        let context = OperationContext(log: { _, bytes in
            output.withLock { $0 += bytes.prefix(Self.outputBytesMax - $0.count) }
        })
        do {
            let outputs = try await withTimeout(Self.timeout) { [steps] in
                try await steps.execute(
                    step.operation, platform: nil, resources: nil, inputs: [LayerChain([base])], context: context)
            }
            guard let outputs else { return conclusion("timed out after \(Self.timeout.components.seconds) s") }
            let layer = try snapshots.manifest(of: outputs[0]?.layers.last?.id ?? base.id)
            // Cached results may have the empty layer too.
            if !layer.entries.isEmpty, !probeLayers.contains(layer.id) { current.withLock { $0.append(layer.id) } }
            let differences = step.differences(in: layer).joined(separator: "; ")
            return differences.isEmpty ? nil : conclusion("gave a wrong layer: \(differences)")
        } catch let error as CancellationError {
            throw error
        } catch OperationError.exit(_, let code) {
            guard let call = step.program.failedCall(exitCode: code) else {
                // The step prints nothing, so this is the runtime's error.
                let words = String(decoding: output.withLock(\.self), as: UTF8.self).split(
                    whereSeparator: \.isWhitespace)
                let text = words.isEmpty ? "" : ": " + words.joined(separator: " ")
                return runtimeFailure(OperationError.invalid("the self-test exited with code \(code)\(text)"))
            }
            return conclusion("could not change a file: \(call) failed")
        } catch {
            try Task.checkCancellation()
            return runtimeFailure(error)
        }
    }

    private func conclusion(_ outcome: String) -> MissingCapability {
        MissingCapability(fault: .runtime, reason: "the self-test with \(runtimePath) \(outcome)", isConclusive: true)
    }

    private func prepare() throws -> (SelfTestStep, base: LayerDescriptor) {
        let work = try snapshots.prepare(over: .scratch, chargedTo: .node)
        defer { snapshots.discard(work) }
        let step = try SelfTestStep(writingBaseTo: work.path)
        let result = try LayerManifest(entries: step.expected).id
        guard let base = try snapshots.commit(work) else { throw OperationError.invalid("a snapshot lost its files") }
        current.withLock { $0 = [base.id, result] }
        return (step, base)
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
        if case OperationError.notStarted(_, let reason) = error { reason } else { "\(error)" }
    }
}
