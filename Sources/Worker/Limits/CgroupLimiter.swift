internal import Files
internal import Synchronization

/// Sets the limits of the parent cgroup of all steps and of each step's cgroup.
final class CgroupLimiter: Sendable {
    let limits: CgroupLimits
    private let parent: Cgroup
    private let warn: @Sendable (String) -> Void
    private let isParentLimited = Mutex(false)
    /// The bytes of memory that each running step holds, by the path of its cgroup.
    private let usage = Mutex<[String: Int64]>([:])

    init(_ configuration: ContainerExecutorConfiguration) {
        parent = Cgroup(path: configuration.cgroupParent)
        warn = configuration.warn
        limits = CgroupLimits(
            configuration.limits, parent: parent, isUnified: Cgroup.isUnified, content: FileDescriptor.text(at:))
    }

    /// Sets the limits of a step whose cgroup exists and whose process has not started; `remove` must follow.
    func add(_ cgroup: Cgroup, hasOwnMemoryLimit: Bool) {
        if cgroup.path.hasPrefix(parent.path + "/") { limitParent() }
        Self.write(limits.pids, to: cgroup.pidsLimitFile)
        update(cgroup, unreclaimableBytes: 0, hasOwnMemoryLimit: hasOwnMemoryLimit)
    }

    /// Records the memory that a step holds, and adjusts its limit to what the other steps hold.
    func update(_ cgroup: Cgroup, unreclaimableBytes: Int64, hasOwnMemoryLimit: Bool) {
        let others = usage.withLock { usage in
            usage[cgroup.path] = unreclaimableBytes
            return usage.filter { $0.key != cgroup.path }.map(\.value)
        }
        if !hasOwnMemoryLimit { Self.write(limits.memoryBytes(beside: others), to: cgroup.memoryLimitFile) }
    }

    /// Forgets a step that has ended.
    func remove(_ cgroup: Cgroup) { usage.withLock { $0[cgroup.path] = nil } }

    /// The parent is created with the first step.
    private func limitParent() {
        isParentLimited.withLock { isLimited in
            guard !isLimited else { return }
            isLimited = true
            let missing =
                (Self.write(limits.totalMemoryBytes, to: parent.memoryLimitFile) ? [] : ["memory"])
                + (Self.write(limits.totalPids, to: parent.pidsLimitFile) ? [] : ["pids"])
            // A rootless node reports a missing cgroup when it starts.
            guard !missing.isEmpty, UserNamespace.current == nil || DelegatedCgroup.steps != nil else { return }
            warn(
                "steps have no \(missing.joined(separator: " and no ")) limit, so a step can exhaust this node: the cgroup "
                    + "\(parent.path) lacks the controller; enable it, and in a container keep the image's entrypoint")
        }
    }

    /// Sets a limit, if there is one; returns false if the kernel refused it.
    @discardableResult
    private static func write(_ limit: Int64?, to file: String) -> Bool {
        limit.map { StepCgroup.write(["\($0)"], to: file) } ?? true
    }
}
