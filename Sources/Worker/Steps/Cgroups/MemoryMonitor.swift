/// Follows the memory of a step in the files of its control group, of version 1 or 2.
///
/// The kernel's own peak includes pages of files, so a step that only writes much would count as hungry. The gauge also looks
/// while the step runs, and takes the larger of two values that leave files out: the most that it saw processes hold, and
/// the kernel's peak without the most pages of files that it saw.
final class MemoryMonitor {
    /// Between two looks, in milliseconds.
    static let intervalMilliseconds: Int32 = 250
    /// The peak of a group at its limit stays below it by the charge that was refused: at most a huge page or two.
    private static let limitSlackBytes: Int64 = 4 << 20

    private let directory: String
    private let isUnified: Bool
    private let isNested: Bool
    private let limitBytes: Int64?
    private let content: (String) -> String?
    /// Bytes that the step held at the last look and that the kernel cannot reclaim.
    private(set) var unreclaimableBytes: Int64 = 0
    private var unreclaimableBytesMax: Int64 = 0
    private var filesMax: Int64 = 0
    /// Processes of the step that the kernel killed; nil while no group has told.
    private var kills: Int64?
    /// The same of the whole machine before the step, where the step's own count may be gone at its end.
    private var initialHostKills: Int64?

    /// Begins before the step does.
    ///
    /// `isNested`: the step runs in `groups.inner`, which the runtime removes. `content` gives the text of a file.
    init(
        _ cgroup: Cgroup, isUnified: Bool, isNested: Bool, limitBytes: Int64?,
        content: @escaping (String) -> String?
    ) {
        directory = Cgroup.root + (isUnified ? "" : "/memory") + cgroup.path
        self.isUnified = isUnified
        self.isNested = isNested
        self.limitBytes = limitBytes
        self.content = content
        // Version 1 counts a kill only in the group of the process, version 2 also in those around it.
        if (isNested && !isUnified) || countedKills == nil { initialHostKills = hostKills }
    }

    /// Notes how much the step holds now.
    func sample() {
        let counts = numbers("\(directory)/memory.stat")
        let (own, files, shared) = isUnified ? ("anon", "file", "shmem") : ("total_rss", "total_cache", "total_shmem")
        // Files in memory, as in /dev/shm, count among the files, and cannot be taken back.
        let inMemory = counts[shared] ?? 0
        unreclaimableBytes = (counts[own] ?? 0) + inMemory
        unreclaimableBytesMax = max(unreclaimableBytesMax, unreclaimableBytes)
        filesMax = max(filesMax, (counts[files] ?? 0) - inMemory)
        kills = countedKills ?? kills
    }

    /// Looks and sums up, before the group is removed; `code` is the step's exit code, and 0 while it runs.
    func finish(code: Int32) -> MemoryUsage {
        sample()
        let file = directory + (isUnified ? "/memory.peak" : "/memory.max_usage_in_bytes")
        // Version 2 has the file from Linux 5.19 on.
        let peak = content(file)?.split(separator: "\n").first.flatMap { Int64($0) } ?? 0
        var use = MemoryUsage(peakBytes: max(unreclaimableBytesMax, peak - filesMax))
        // Without a count of its own, a kill on the machine is the step's if it died of it or held all that it may.
        let isExposed = code == ResourceMonitor.killedCode || countedKills == nil && wasAtOwnLimit(peak: use.peakBytes)
        let isSuspect = isExposed && initialHostKills.map { hostKills ?? 0 > $0 } ?? false
        if kills ?? 0 > 0 || isSuspect { use.kill = wasAtOwnLimit(peak: peak) ? .ownLimit : .nodeOutOfMemory }
        return use
    }

    private func wasAtOwnLimit(peak: Int64) -> Bool {
        guard let limitBytes else { return false }
        // `oom` counts the group's own limit and those below, never one around it (cgroup-v2.rst, memory.events).
        if isUnified, let count = numbers("\(directory)/memory.events")["oom"] { return count > 0 }
        return peak >= limitBytes - min(limitBytes / 8, Self.limitSlackBytes)
    }

    private var countedKills: Int64? {
        let inner = isNested ? "/" + Cgroup.innerName : ""
        return numbers(directory + (isUnified ? "/memory.events" : inner + "/memory.oom_control"))["oom_kill"]
    }

    private var hostKills: Int64? { numbers("/proc/vmstat")["oom_kill"] }

    /// The lines `NAME NUMBER` of a file.
    private func numbers(_ path: String) -> [String: Int64] {
        var numbers: [String: Int64] = [:]
        for line in content(path)?.utf8.split(separator: UInt8(ascii: "\n")) ?? [] {
            guard let blank = line.firstIndex(of: UInt8(ascii: " ")) else { continue }
            numbers[String(Substring(line[..<blank]))] = Int64(Substring(line[blank...].dropFirst()))
        }
        return numbers
    }
}
