internal import Admission
internal import ClusterModel
internal import Files
internal import Processes
internal import Synchronization
internal import Tasks

/// Sets the limits of the parent cgroup of all steps, of the cgroups of teams and untrusted scopes, and of each step's.
final class CgroupLimiter: Sendable {
    /// The `cpu.shares` of all untrusted steps together: a quarter of a team's.
    private static let untrustedCPUShares: UInt64 = 256
    /// Those of the parent while only untrusted steps run, if the kernel has no idle cgroups.
    private static let yieldingCPUShares: UInt64 = 64
    private static let defaultCPUShares: UInt64 = 1_024
    /// How long the parent still yields after a team's work, because its next build may follow.
    private static let yieldingPeriod = Duration.seconds(60)

    let limits: CgroupLimits
    /// The cgroup of all untrusted steps.
    let untrusted: Cgroup
    private let parent: Cgroup
    private let configured: StepLimits
    private let warn: @Sendable (String) -> Void
    private let isParentLimited = Mutex(false)
    /// Whether the cgroup of `limitGit` has been used.
    private let hasGitCgroup = Mutex(false)
    private let isParentYielding = Mutex(false)
    /// The running steps, and those that were ended for their memory, by the paths of their cgroups.
    private let steps = Mutex<(running: [String: CgroupLimits.Usage], evicted: Set<String>)>(([:], []))

    init(_ configuration: ContainerExecutorConfiguration) {
        parent = Cgroup(path: configuration.cgroupParent)
        untrusted = Cgroup(path: configuration.cgroup.untrusted)
        configured = configuration.limits
        warn = configuration.warn
        limits = CgroupLimits(
            configuration.limits, parent: parent, isUnified: Cgroup.isUnified, content: FileDescriptor.text(at:))
    }

    /// Reads the memory that steps can have now: the operator may have set too much, or a limit may have been lowered.
    func readMemory() -> NodeMemory? {
        let now = CgroupLimits(
            configured, parent: parent, isUnified: Cgroup.isUnified, content: FileDescriptor.text(at:))
        let own = FileDescriptor.text(at: parent.memoryLimitFile).flatMap { Int64($0.prefix(while: \.isNumber)) }
        guard
            let total = [limits.totalMemoryBytes, now.totalMemoryBytes, now.machineBytes, own].compactMap(\.self).min()
        else { return nil }
        let bytes = StepUsage.clamped(bytes: total)
        return NodeMemory(totalBytes: bytes, untrustedBytes: min(bytes, limits.untrustedMemoryBytes ?? bytes))
    }

    /// Returns the parent of an account's steps, so that the kernel divides the CPUs by team and not by step.
    func parent(of account: Account) -> Cgroup {
        guard !account.isUntrusted else { return untrusted }
        return account.tenant.isEmpty ? parent : Cgroup(path: parent.path + "/team-" + account.tenant)
    }

    /// Sets the limits of a step whose cgroup exists and whose process has not started; `remove` must follow.
    ///
    /// See `StepResourceOptions` for `expectedBytes`.
    func add(_ cgroup: Cgroup, of account: Account, expectedBytes: Int64?, hasOwnMemoryLimit: Bool) {
        if cgroup.path.hasPrefix(parent.path + "/") { limitParent() }
        if !account.tenant.isEmpty { Self.write(limits.totalPids(of: account), to: parent(of: account).pidsLimitFile) }
        if account.isUntrusted { untrusted.setCPUWeight(shares: Self.untrustedCPUShares) }
        Self.write(limits.pids(of: account), to: cgroup.pidsLimitFile)
        steps.withLock { $0.running[cgroup.path] = CgroupLimits.Usage(account: account, bytes: 0) }
        update(
            cgroup, unreclaimableBytes: 0, expectedBytes: expectedBytes ?? limits.totalMemoryBytes ?? 0,
            hasOwnMemoryLimit: hasOwnMemoryLimit)
    }

    /// Records the memory that a step holds, ends untrusted steps that are in its way, and adjusts the limits.
    func update(_ cgroup: Cgroup, unreclaimableBytes: Int64, expectedBytes: Int64 = 0, hasOwnMemoryLimit: Bool) {
        let found = steps.withLock { steps -> (CgroupLimits.Usage, [CgroupLimits.Usage], [String])? in
            guard var step = steps.running.removeValue(forKey: cgroup.path) else { return nil }
            step.bytes = max(unreclaimableBytes, expectedBytes)
            let victims = limits.evictions(for: step, among: steps.running)
            for victim in victims { steps.running[victim] = nil }
            steps.evicted.formUnion(victims)
            step.bytes = unreclaimableBytes
            defer { steps.running[cgroup.path] = step }
            return (step, Array(steps.running.values), victims)
        }
        guard let (step, others, victims) = found else { return }
        weighParent()
        for victim in victims { Cgroup(path: victim).killAll() }
        if (others + [step]).contains(where: \.account.isUntrusted) || hasGitCgroup.withLock({ $0 }) {
            limitUntrusted(beside: others + [step])
        }
        guard !hasOwnMemoryLimit, let total = limits.memoryBytes(of: step.account) else { return }
        let rivals = others.filter { $0.account.isUntrusted || !step.account.isUntrusted }.map(\.bytes)
        Self.write(CgroupLimits.memoryBytes(beside: rivals, within: total), to: cgroup.memoryLimitFile)
    }

    /// Prepares the cgroup in which git runs for all untrusted scopes, with half of the memory of their steps.
    ///
    /// Nil for a trusted account. Without cgroups, the result limits only each process.
    func limitGit(of account: Account) -> SupervisedProgram.MemoryLimit? {
        guard account.isUntrusted, let bytes = limits.untrustedMemoryBytes.map({ $0 / 2 }), bytes > 0 else {
            return nil
        }
        let cgroup = Cgroup(path: untrusted.path + "/git")
        // The lock keeps others out of a cgroup that is not complete yet.
        let placement = hasGitCgroup.withLock { exists in
            let made =
                UserNamespace.current == nil ? StepCgroup.make(cgroup, devices: nil) : DelegatedCgroup.create(cgroup)
            exists = made != nil
            return made
        }
        guard let placement else { return .init(bytes: bytes) }
        limitParent()
        limitUntrusted(beside: steps.withLock { Array($0.running.values) })
        untrusted.setCPUWeight(shares: Self.untrustedCPUShares)
        Self.write(bytes, to: cgroup.memoryLimitFile)
        Self.write(limits.pids(of: account), to: cgroup.pidsLimitFile)
        return .init(bytes: bytes, taskFiles: placement.taskFiles, cgroup: placement.group)
    }

    private func limitUntrusted(beside running: [CgroupLimits.Usage]) {
        let trusted = running.filter { !$0.account.isUntrusted }.reduce(0) { $0 + $1.bytes }
        Self.write(limits.untrustedMemoryBytes(besideTrusted: trusted), to: untrusted.memoryLimitFile)
    }

    /// Whether a step was killed because another one needed its memory.
    func hasEvicted(_ cgroup: Cgroup) -> Bool { steps.withLock { $0.evicted.contains(cgroup.path) } }

    /// Forgets a step that has ended.
    func remove(_ cgroup: Cgroup) {
        steps.withLock {
            $0.running[cgroup.path] = nil
            $0.evicted.remove(cgroup.path)
        }
        // Unlike a step, a running git causes no updates.
        if hasGitCgroup.withLock({ $0 }) { limitUntrusted(beside: steps.withLock { Array($0.running.values) }) }
        weighParent()
    }

    /// While only untrusted steps run, their parent yields to the node's own work for the teams.
    ///
    /// It then yields to all other programs too, so a node without such work keeps the default weight.
    private func weighParent() {
        isParentYielding.withLock { isYielding in
            let yields =
                DiskWrite.hasTrustedWork(within: Self.yieldingPeriod)
                && steps.withLock { !$0.running.isEmpty && $0.running.values.allSatisfy(\.account.isUntrusted) }
            guard exchange(&isYielding, with: yields) != yields else { return }
            // A thread that wakes up preempts an idle cgroup at once (Linux 5.15), which a low weight does not ensure.
            let idleFile = parent.file("cpu.idle", of: "cpu")
            if !Self.write(yields ? 1 : 0, to: idleFile) {
                parent.setCPUWeight(shares: yields ? Self.yieldingCPUShares : Self.defaultCPUShares)
            }
        }
    }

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
