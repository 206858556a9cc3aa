internal import Files
package import Gossip
package import Scheduler
internal import Solver

/// What a load record says of the machine that a node runs on.
package struct MachineSample: Hashable, Sendable {
    /// In 255ths of the processors' time.
    package var cpuBusy: UInt8 = 0
    /// Bytes; 0 when not known.
    package var memoryFree: UInt64 = 0
    /// Bytes; 0 when not known.
    package var diskFree: UInt64 = 0

    /// A smaller change of the processors' share is none: a tenth.
    static let cpuStep: UInt8 = 26
    /// Nor is a smaller change of a size: an eighth, which is a step of load records.
    static let sizeDivisor: UInt64 = 8

    /// Whether the difference is worth a load record, which each member hears of.
    func differsSignificantly(after reported: MachineSample) -> Bool {
        max(cpuBusy, reported.cpuBusy) - min(cpuBusy, reported.cpuBusy) >= Self.cpuStep
            || Self.differ(memoryFree, reported.memoryFree) || Self.differ(diskFree, reported.diskFree)
    }

    private static func differ(_ one: UInt64, _ other: UInt64) -> Bool {
        let greater = max(one, other)
        return greater - min(one, other) > greater / sizeDivisor
    }
}

/// Looks at processors, memory and disk, now and then.
package actor MachineSampler {
    /// Least time between two looks; whoever asks sooner gets the last one.
    static let interval = Duration.seconds(2)

    private let root: String
    private var sampledAt: ContinuousClock.Instant?
    private var times: CPUTimes?
    private var disk = DiskWatermark()
    private var reported = MachineSample()

    /// `root` is a path on the disk that counts.
    package init(root: String) {
        self.root = root
        times = Self.cpuTimes
    }

    /// What to say of the machine: the last look, unless it differs too little from what was said before.
    package func sample(at now: ContinuousClock.Instant = .now) -> MachineSample {
        if let sampledAt, sampledAt.duration(to: now) < Self.interval { return reported }
        sampledAt = now
        var fresh = reported
        if let times = Self.cpuTimes {
            if let before = self.times, let share = times.share(since: before) { fresh.cpuBusy = share }
            self.times = times
        }
        fresh.memoryFree = Self.memoryFree(KernelFile.content(of:)) ?? 0
        let wasLow = disk.isLow
        fresh.diskFree = FileSystem.freeBytes(at: root).map { disk.reported($0) } ?? 0
        if disk.isLow != wasLow || fresh.differsSignificantly(after: reported) { reported = fresh }
        return reported
    }

    private static var cpuTimes: CPUTimes? {
        KernelFile.content(of: "/proc/stat").flatMap { CPUTimes(stat: $0) }
    }

    /// Bytes that the machine still has, or less where control groups give this process less.
    ///
    /// `content` gives the text of a file.
    static func memoryFree(_ content: (String) -> String?) -> UInt64? {
        let machine = content("/proc/meminfo").flatMap { KernelFile.memoryAvailable(meminfo: $0) }
        let groups = MemoryCgroup.enclosing(cgroup: content("/proc/self/cgroup") ?? "")
        return (groups.compactMap { $0.free(content) } + [machine].compactMap(\.self)).min()
    }
}

/// What the processors of this machine have done since its start, all together, in clock ticks.
struct CPUTimes: Hashable, Sendable {
    /// Fields of the line that are looked at: user, nice, system, idle, iowait, irq, softirq and steal.
    ///
    /// Those behind, the guests', are part of user and nice.
    private static let fieldsMax = 8
    /// Older kernels end with idle.
    private static let fieldsMin = 4
    private static let idleField = 3
    /// Waiting for a disk is being idle, too.
    private static let diskWaitField = 4
    private static let shareMax = 255.0

    let busy: UInt64
    let total: UInt64

    /// The share that was used since `earlier`, in 255ths, as load records have it.
    ///
    /// Nil when no time has passed, or when the counters went back, as that of waiting for disks may.
    func share(since earlier: CPUTimes) -> UInt8? {
        guard total > earlier.total, busy >= earlier.busy else { return nil }
        let share = Double(busy - earlier.busy) / Double(total - earlier.total)
        return UInt8((min(1, share) * Self.shareMax).rounded())
    }
}

extension CPUTimes {
    /// Parses the first line of `/proc/stat` (proc_stat(5)); nil when it is none of all processors.
    init?(stat text: String) {
        guard let line = text.split(separator: "\n", maxSplits: 1).first else { return nil }
        let fields = line.split { $0.isWhitespace }
        guard fields.first == "cpu" else { return nil }
        let ticks = fields.dropFirst().prefix(Self.fieldsMax).map { UInt64($0) ?? 0 }
        guard ticks.count >= Self.fieldsMin else { return nil }
        let idle = ticks[Self.idleField] + (ticks.count > Self.diskWaitField ? ticks[Self.diskWaitField] : 0)
        let total = ticks.reduce(0, +)
        self.init(busy: total - idle, total: total)
    }
}

/// Whether a disk is low, with two marks, so that one that hovers at a mark is not a change of class again and again.
package struct DiskWatermark: Hashable, Sendable {
    /// Below this a disk is low: gossip's own mark, at which a load record is of another class and is pushed at once.
    package static let lowBytes: UInt64 = 1 << 30
    /// A disk that was low is so until this much is free.
    package static let recoveredBytes: UInt64 = lowBytes + lowBytes / 4
    /// The unit of load records: less is none, and none means that nothing is known.
    static let unitBytes: UInt64 = 1 << 20

    private(set) var isLow = false

    /// What a load record says of a disk with `free` bytes: below the low mark as long as the disk is low.
    mutating func reported(_ free: UInt64) -> UInt64 {
        isLow = free < (isLow ? Self.recoveredBytes : Self.lowBytes)
        return max(Self.unitBytes, isLow ? min(free, Self.lowBytes - Self.unitBytes) : free)
    }
}

extension LoadRecord {
    /// Whether it says that its node's disk is low.
    package var isDiskLow: Bool { diskFree > 0 && diskFree < DiskWatermark.lowBytes }
}

extension Member {
    /// What it, or who probes it, says of how much it can do now.
    package var schedulingCondition: NodeCondition {
        if load.fault != nil { return .notReady }
        return condition == .stalled || load.flags.contains(.stalled) || load.isDiskLow ? .degraded : .healthy
    }
}
