internal import ClusterCache
internal import LLB
internal import Synchronization
internal import Tasks

/// The root file system of a step, if it is pulled while the step runs.
final class StreamedInput: Sendable {
    /// No node has delivered the input, so the step was stopped.
    struct Lost: Error {
        let index: Int
    }

    let index: Int
    /// Receives its layers.
    let pins: LayerPins
    /// The part of the step's last run that was spent waiting for it.
    let waited = Mutex(Duration.zero)

    /// Released when the pull has ended.
    let lock: KeyedLock<NoKey>.Ticket

    init(_ index: Int, pins: LayerPins, lock: KeyedLock<NoKey>.Ticket) {
        (self.index, self.pins, self.lock) = (index, pins, lock)
    }

    deinit { lock.release() }

    /// Returns the input of a step's root; nil if the step needs all its inputs before it starts.
    static func index(in step: StepRequest) -> Int? {
        let mounts = step.operation.exec.mounts
        // The commit of the root is what waits for the pull.
        // A step that ignores the cache verifies its inputs first, and other nodes would wait for a locked cache mount.
        guard step.mayStream, !step.ignoresCache, let root = mounts.first, root.dest == "/", root.mountType == .bind,
            root.selector.isEmpty, !root.readonly, root.output >= 0, step.inputs.indices.contains(Int(root.input)),
            !mounts.dropFirst().contains(where: { $0.input == root.input && ![.secret, .ssh].contains($0.mountType) }),
            !mounts.contains(where: { $0.cacheOpt.sharing == .locked })
        else { return nil }
        return Int(root.input)
    }
}
