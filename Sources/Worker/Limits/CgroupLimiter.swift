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
        Self.limitPids(of: cgroup, to: limits.pids)
        update(cgroup, unreclaimableBytes: 0, hasOwnMemoryLimit: hasOwnMemoryLimit)
    }

    /// Records the memory that a step holds, and adjusts its limit to what the other steps hold.
    func update(_ cgroup: Cgroup, unreclaimableBytes: Int64, hasOwnMemoryLimit: Bool) {
        let others = usage.withLock { usage in
            usage[cgroup.path] = unreclaimableBytes
            return usage.filter { $0.key != cgroup.path }.map(\.value)
        }
        if !hasOwnMemoryLimit { Self.limitMemory(of: cgroup, to: limits.memoryBytes(beside: others)) }
    }

    /// Forgets a step that has ended.
    func remove(_ cgroup: Cgroup) { usage.withLock { $0[cgroup.path] = nil } }

    /// The parent is created with the first step.
    private func limitParent() {
        isParentLimited.withLock { isLimited in
            guard !isLimited else { return }
            isLimited = true
            let missing =
                (Self.limitMemory(of: parent, to: limits.totalMemoryBytes) ? [] : ["memory"])
                + (Self.limitPids(of: parent, to: limits.totalPids) ? [] : ["pids"])
            // A rootless node reports a missing cgroup when it starts.
            guard !missing.isEmpty, UserNamespace.current == nil || DelegatedCgroup.steps != nil else { return }
            warn(
                "steps have no \(missing.joined(separator: " and no ")) limit, so a step can exhaust this node: the cgroup "
                    + "\(parent.path) lacks the controller; enable it, and in a container keep the image's entrypoint")
        }
    }

    @discardableResult
    private static func limitMemory(of cgroup: Cgroup, to bytes: Int64?) -> Bool {
        let file = cgroup.file(Cgroup.isUnified ? "memory.max" : "memory.limit_in_bytes", of: "memory")
        return bytes.map { StepCgroup.write(["\($0)"], to: file) } ?? true
    }

    @discardableResult
    private static func limitPids(of cgroup: Cgroup, to count: Int64?) -> Bool {
        count.map { StepCgroup.write(["\($0)"], to: cgroup.file("pids.max", of: "pids")) } ?? true
    }
}
