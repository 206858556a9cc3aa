internal import Admission

/// The cgroup limits of a node's steps: the operator's, or defaults that leave room for the node.
///
/// Nil is no limit.
struct CgroupLimits: Hashable, Sendable {
    /// The node keeps a tenth of its memory, within these bounds, and never more than half.
    private static let reservedBytes: ClosedRange<Int64> = (512 << 20)...(4 << 30)
    /// Enough for a parallel build of JVMs on a large machine.
    private static let defaultPidsMax: Int64 = 16_384

    /// The memory that a running step holds.
    struct Usage: Sendable {
        var account: Account
        var bytes: Int64
    }

    /// Bytes of memory of the machine, or of the node's cgroup.
    var machineBytes: Int64?
    /// Bytes of memory for all untrusted steps together.
    var untrustedMemoryBytes: Int64?
    /// Bytes of memory for all steps together.
    var totalMemoryBytes: Int64?
    /// Processes and threads of all steps together.
    var totalPids: Int64?
    /// Processes and threads of one step.
    var pids: Int64?

    /// Reads what the machine and the cgroups above `parent` allow; `content` returns the text of a file.
    init(_ limits: StepLimits, parent: Cgroup, isUnified: Bool, content: (String) -> String?) {
        func number(_ path: String, after label: String = "") -> Int64? {
            let line = content(path)?.split(separator: "\n").first { $0.hasPrefix(label) }
            return line?.dropFirst(label.count).split(separator: " ").first.flatMap { Int64($0) }
        }
        func inherited(_ controller: String, _ file: String) -> [Int64?] {
            parent.ancestors.map { number($0.file(file, of: controller, isUnified: isUnified)) }
        }
        // The node's own cgroup counts also where steps are not below it, as in a systemd unit with `MemoryMax`.
        let own = Self.memoryCgroup(in: content("/proc/self/cgroup") ?? "", isUnified: isUnified)
        // With cgroup v1 this value includes ancestors that a container cannot see.
        let (file, label) = isUnified ? ("memory.max", "") : ("memory.stat", "hierarchical_memory_limit")
        let memoryLimits = (parent.ancestors + own.ancestors + [own]).map {
            number($0.file(file, of: "memory", isUnified: isUnified), after: label)
        }
        let physicalBytes = number("/proc/meminfo", after: "MemTotal:").map { $0 << 10 }
        let memory = (memoryLimits + [physicalBytes]).compactMap(\.self).min()
        let systemPids = ["pid_max", "threads-max"].map { number("/proc/sys/kernel/" + $0) }
        let availablePids = (inherited("pids", "pids.max") + systemPids).compactMap(\.self).min()

        totalMemoryBytes = limits.totalMemoryBytes ?? memory.map { $0 - Self.reserved(of: $0) }
        if totalMemoryBytes == 0 { totalMemoryBytes = nil }
        machineBytes = memory
        let untrusted = limits.untrustedMemoryBytes ?? totalMemoryBytes.map { $0 / 2 }
        untrustedMemoryBytes = untrusted.map { min($0, totalMemoryBytes ?? $0) }
        guard limits.pids != 0 else { return }
        pids = limits.pids ?? min(Self.defaultPidsMax, (availablePids ?? .max) / 2)
        totalPids = availablePids.map { $0 / 4 * 3 }
    }

    /// The memory cgroup that the text of `/proc/self/cgroup` names.
    private static func memoryCgroup(in text: String, isUnified: Bool) -> Cgroup {
        let lines = text.split(separator: "\n").map {
            $0.split(separator: ":", maxSplits: 2, omittingEmptySubsequences: false)
        }
        let line = lines.first { $0.count == 3 && (isUnified ? $0[1].isEmpty : $0[1] == "memory") }
        return Cgroup(path: line.map { String($0[2]) } ?? "")
    }

    private static func reserved(of bytes: Int64) -> Int64 {
        min(bytes / 2, max(reservedBytes.lowerBound, min(bytes / 10, reservedBytes.upperBound)))
    }

    /// Returns the memory limit of one step while other steps hold `others` bytes each.
    ///
    /// At the total limit, the OOM killer picks the largest process, which may belong to any step: a step with many
    /// small processes or a full tmpfs would be killed last. The largest step therefore gets its own limit, which it
    /// reaches first. Every other step may grow to the size of the largest.
    static func memoryBytes(beside others: [Int64], within total: Int64) -> Int64 {
        guard let largest = others.max() else { return total }
        let margin = margin(of: total)
        return min(total, max(largest + margin, total - margin - others.reduce(0, +)))
    }

    /// The memory to keep free for the kernel, and for what steps allocate until the next update.
    private static func margin(of total: Int64) -> Int64 { total / 16 }

    /// Returns the memory that an account's steps share with others.
    func memoryBytes(of account: Account) -> Int64? { account.isUntrusted ? untrustedMemoryBytes : totalMemoryBytes }

    /// Returns the limit of all untrusted steps while trusted ones hold `bytes`, so that they never cause an OOM kill there.
    func untrustedMemoryBytes(besideTrusted bytes: Int64) -> Int64? {
        guard let total = totalMemoryBytes, bytes > 0 else { return untrustedMemoryBytes }
        return untrustedMemoryBytes.map { min($0, max(Self.margin(of: total), total - Self.margin(of: total) - bytes)) }
    }

    /// Returns the processes and threads of all steps in the cgroup of a team, or in that of the untrusted scopes.
    func totalPids(of account: Account) -> Int64? { totalPids.map { account.isUntrusted ? $0 / 4 : $0 / 8 * 7 } }

    /// Returns the processes and threads of one step.
    func pids(of account: Account) -> Int64? {
        guard account.isUntrusted, let all = totalPids(of: account) else { return pids }
        return pids.map { min($0, all / 4) }
    }

    /// Returns the keys of the untrusted steps to end, so that `step` has room to grow.
    ///
    /// The largest step of the tenant that holds the most goes first. An untrusted step displaces only a tenant that holds
    /// more than its own.
    func evictions(for step: Usage, among others: [String: Usage]) -> [String] {
        guard let total = memoryBytes(of: step.account) else { return [] }
        var rest = others.filter { $0.value.account.isUntrusted || !step.account.isUntrusted }
        var victims: [String] = []
        while rest.values.reduce(step.bytes, { $0 + $1.bytes }) > total - 2 * Self.margin(of: total) {
            let untrusted = rest.filter(\.value.account.isUntrusted)
            let held = Dictionary(untrusted.values.map { ($0.account.tenant, $0.bytes) }, uniquingKeysWith: +)
            let own = step.account.isUntrusted ? step.bytes + held[step.account.tenant, default: 0] : 0
            let ranked = untrusted.map { (held[$0.value.account.tenant] ?? 0, $0.value.bytes, $0.key) }
            guard let (bytes, _, victim) = ranked.max(by: <), bytes > max(own, Self.margin(of: total)) else { break }
            victims.append(victim)
            rest[victim] = nil
        }
        return victims
    }
}
