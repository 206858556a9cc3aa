internal import Glibc

/// Measures the memory usage of a step from its v1 or v2 cgroup.
///
/// The kernel's peak includes the page cache, so a step that only writes a lot would appear to need much memory. The
/// monitor therefore samples the unreclaimable memory of the running step. If the kernel's peak rises between two samples,
/// it counts without the largest page cache seen, and only as far as page faults explain it: a file that is written and
/// deleted between two samples causes none.
final class MemoryMonitor {
    /// A cgroup's peak stays below its limit by the size of the refused charge, at most a huge page or two.
    private static let limitSlackBytes: Int64 = 4 << 20
    private static let pageBytes = Int64(getpagesize())
    /// A transparent huge page replaces one page of page table entries.
    private static let hugePageBytes = pageBytes * pageBytes / 8

    private let directory: String
    private let isUnified: Bool
    private let isNested: Bool
    private let limitBytes: Int64?
    private let content: (String) -> String?
    /// The memory at the last sample that the kernel cannot reclaim.
    private(set) var unreclaimableBytes: Int64 = 0
    private var unreclaimableBytesMax: Int64 = 0
    private var filesMax: Int64 = 0
    /// The memory that page faults have allocated until the last sample; nil if they are not counted.
    private var faultBytes: Int64?
    private var kernelPeakBytes: Int64 = 0
    /// The host's count of huge pages before the step, which stands in for the cgroup's under cgroup v1.
    private var initialHostHugePages: Int64 = 0
    /// The number of OOM kills in the step's cgroup; nil if unknown.
    private var kills: Int64?
    /// The host's OOM kill count before the step; set if the step's own count may be unavailable at its end.
    private var initialHostKills: Int64?

    /// Creates a monitor before the step starts.
    ///
    /// If `isNested`, the step runs in `cgroup.inner`, which the runtime removes. `content` returns the text of a file.
    init(
        _ cgroup: Cgroup, isUnified: Bool, isNested: Bool, limitBytes: Int64?,
        content: @escaping (String) -> String?
    ) {
        directory = Cgroup.root + (isUnified ? "" : "/memory") + cgroup.path
        self.isUnified = isUnified
        self.isNested = isNested
        self.limitBytes = limitBytes
        self.content = content
        // cgroup v1 counts an OOM kill only in the process's own cgroup; v2 also counts it in the ancestors.
        if (isNested && !isUnified) || countedKills == nil { initialHostKills = hostKills }
        if !isUnified { initialHostHugePages = hostHugePages }
    }

    /// Records the step's current usage.
    func sample() {
        let counts = numbers("\(directory)/memory.stat")
        let (own, files, shared) = isUnified ? ("anon", "file", "shmem") : ("total_rss", "total_cache", "total_shmem")
        // tmpfs files, as in /dev/shm, count as page cache but cannot be reclaimed.
        let inMemory = counts[shared] ?? 0
        unreclaimableBytes = (counts[own] ?? 0) + inMemory
        unreclaimableBytesMax = max(unreclaimableBytesMax, unreclaimableBytes)
        // Most of the kernel's memory is its cache of directory entries and inodes.
        let kernel = isUnified ? counts["slab_reclaimable"] : number("memory.kmem.usage_in_bytes")
        filesMax = max(filesMax, (counts[files] ?? 0) - inMemory + (kernel ?? 0))
        faultBytes = counts[isUnified ? "pgfault" : "total_pgfault"].map { faults in
            let hugePages = isUnified ? counts["thp_fault_alloc"] ?? 0 : hostHugePages - initialHostHugePages
            return faults * Self.pageBytes + hugePages * Self.hugePageBytes
        }
        kills = countedKills ?? kills
    }

    /// Samples and returns the usage so far, before the cgroup is removed; `code` is the exit code, or 0 while running.
    func finish(code: Int32) -> MemoryUsage {
        let before = (bytes: unreclaimableBytes, faultBytes: faultBytes ?? 0)
        sample()
        // cgroup v2 has this file since Linux 5.19.
        let peak = number(isUnified ? "memory.peak" : "memory.max_usage_in_bytes") ?? 0
        if peak > kernelPeakBytes {
            let explained = faultBytes.map { before.bytes + $0 - before.faultBytes } ?? .max
            unreclaimableBytesMax = max(unreclaimableBytesMax, min(peak - filesMax, explained))
            kernelPeakBytes = peak
        }
        // This also covers a tmpfs, which fills without page faults. Before a kill, the kernel drops the page cache.
        var use = MemoryUsage(peakBytes: max(unreclaimableBytesMax, peak - filesMax))
        // Without a per-cgroup count, an OOM kill on the host is attributed to a step that was killed or was at its
        // limit.
        let isExposed = code == ResourceMonitor.killedCode || countedKills == nil && wasAtOwnLimit(peak: use.peakBytes)
        let isSuspect = isExposed && initialHostKills.map { hostKills ?? 0 > $0 } ?? false
        if kills ?? 0 > 0 || isSuspect { use.kill = wasAtOwnLimit(peak: peak) ? .ownLimit : .nodeOutOfMemory }
        if use.kill == nil { use.peakBytes = unreclaimableBytesMax }
        return use
    }

    private func wasAtOwnLimit(peak: Int64) -> Bool {
        guard let limitBytes else { return false }
        // `oom` counts the limits of this cgroup and its children, never an ancestor's (cgroup-v2.rst, memory.events).
        if isUnified, let count = numbers("\(directory)/memory.events")["oom"] { return count > 0 }
        return peak >= limitBytes - min(limitBytes / 8, Self.limitSlackBytes)
    }

    private var countedKills: Int64? {
        let inner = isNested ? "/" + Cgroup.innerName : ""
        return numbers(directory + (isUnified ? "/memory.events" : inner + "/memory.oom_control"))["oom_kill"]
    }

    private var hostHugePages: Int64 { hostCount("thp_fault_alloc") ?? 0 }

    /// Parses a file of the cgroup that has one number.
    private func number(_ name: String) -> Int64? {
        content("\(directory)/\(name)")?.split(separator: "\n").first.flatMap { Int64($0) }
    }

    private var hostKills: Int64? { hostCount("oom_kill") }

    /// Returns one of the 200 counters of `/proc/vmstat`, without parsing the others.
    private func hostCount(_ name: String) -> Int64? {
        let label = "\n\(name) "
        return ("\n" + (content("/proc/vmstat") ?? "")).withCString { text in
            strstr(text, label).map { strtoll($0 + label.utf8.count, nil, 10) }
        }
    }

    /// Parses a file with lines of the form `NAME NUMBER`.
    private func numbers(_ path: String) -> [String: Int64] {
        var numbers: [String: Int64] = [:]
        for line in content(path)?.utf8.split(separator: UInt8(ascii: "\n")) ?? [] {
            guard let blank = line.firstIndex(of: UInt8(ascii: " ")) else { continue }
            numbers[String(Substring(line[..<blank]))] = Int64(Substring(line[blank...].dropFirst()))
        }
        return numbers
    }
}
