/// The cgroup limits of a node's steps: the operator's, or defaults that leave room for the node.
///
/// Nil is no limit.
struct CgroupLimits: Hashable, Sendable {
    /// The node keeps a tenth of its memory, within these bounds, and never more than half.
    private static let reservedBytes: ClosedRange<Int64> = (512 << 20)...(4 << 30)
    /// Enough for a parallel build of JVMs on a large machine.
    private static let defaultPidsMax: Int64 = 16_384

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
        let machineBytes = number("/proc/meminfo", after: "MemTotal:").map { $0 << 10 }
        let memory = (memoryLimits + [machineBytes]).compactMap(\.self).min()
        let systemPids = ["pid_max", "threads-max"].map { number("/proc/sys/kernel/" + $0) }
        let availablePids = (inherited("pids", "pids.max") + systemPids).compactMap(\.self).min()

        totalMemoryBytes = limits.totalMemoryBytes ?? memory.map { $0 - Self.reserved(of: $0) }
        if totalMemoryBytes == 0 { totalMemoryBytes = nil }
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
    func memoryBytes(beside others: [Int64]) -> Int64? {
        guard let total = totalMemoryBytes, let largest = others.max() else { return totalMemoryBytes }
        // For kernel memory, and for what the others allocate until the next update.
        let margin = total / 16
        return min(total, max(largest + margin, total - margin - others.reduce(0, +)))
    }
}
