internal import Files
package import Gossip
package import Scheduler

/// The machine's resource usage, as published in a load record.
package struct MachineSample: Hashable, Sendable {
    /// The CPU usage in 255ths.
    package var cpuBusy: UInt8 = 0
    /// In bytes; 0 if unknown.
    package var memoryFree: UInt64 = 0
    /// In bytes; 0 if unknown.
    package var diskFree: UInt64 = 0

    /// The smallest significant change of CPU usage: a tenth.
    static let cpuStep: UInt8 = 26
    /// The smallest significant change of a size is an eighth, which is the resolution of load records.
    static let sizeDivisor: UInt64 = 8

    /// Whether the difference justifies a new load record, which is gossiped to every member.
    func differsSignificantly(after reported: MachineSample) -> Bool {
        max(cpuBusy, reported.cpuBusy) - min(cpuBusy, reported.cpuBusy) >= Self.cpuStep
            || Self.differ(memoryFree, reported.memoryFree) || Self.differ(diskFree, reported.diskFree)
    }

    private static func differ(_ one: UInt64, _ other: UInt64) -> Bool {
        let greater = max(one, other)
        return greater - min(one, other) > greater / sizeDivisor
    }
}

/// Samples CPU, memory and disk usage.
package actor MachineSampler {
    /// The minimum time between samples; earlier calls return the last one.
    static let interval = Duration.seconds(2)

    private let root: String
    private var sampledAt: ContinuousClock.Instant?
    private var times: CPUTimes?
    private var disk = DiskWatermark()
    private var reported = MachineSample()

    /// `root` is a path on the disk to measure.
    package init(root: String) {
        self.root = root
        times = Self.cpuTimes
    }

    /// Returns the sample to publish: the latest one, or the previously published one if the difference is
    /// insignificant.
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

    /// Returns the machine's available memory, or less if cgroups limit this process.
    ///
    /// `content` returns the text of a file.
    static func memoryFree(_ content: (String) -> String?) -> UInt64? {
        let machine = content("/proc/meminfo").flatMap { KernelFile.memoryAvailable(meminfo: $0) }
        let groups = MemoryCgroup.enclosing(cgroup: content("/proc/self/cgroup") ?? "")
        return (groups.compactMap { $0.free(content) } + [machine].compactMap(\.self)).min()
    }
}

/// The combined time of all CPUs since boot, in clock ticks.
struct CPUTimes: Hashable, Sendable {
    /// The fields that are read: user, nice, system, idle, iowait, irq, softirq and steal.
    ///
    /// The guest fields after them are included in user and nice.
    private static let fieldsMax = 8
    /// On older kernels the line ends with idle.
    private static let fieldsMin = 4
    private static let idleField = 3
    /// The iowait field, which counts as idle.
    private static let diskWaitField = 4
    private static let shareMax = 255.0

    let busy: UInt64
    let total: UInt64

    /// Returns the CPU usage since `earlier` in 255ths, the unit of load records.
    ///
    /// Returns nil if no time has passed or the counters went backwards, as iowait can.
    func share(since earlier: CPUTimes) -> UInt8? {
        guard total > earlier.total, busy >= earlier.busy else { return nil }
        let share = Double(busy - earlier.busy) / Double(total - earlier.total)
        return UInt8((min(1, share) * Self.shareMax).rounded())
    }
}

extension CPUTimes {
    /// Parses the first line of `/proc/stat` (proc_stat(5)); fails if it is not the total of all CPUs.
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

/// Tracks whether a disk is low on space, with hysteresis, so that a disk near the threshold does not flap.
package struct DiskWatermark: Hashable, Sendable {
    /// The free space below which a disk is low.
    ///
    /// It matches the threshold at which gossip sends a load record at once.
    package static let lowBytes: UInt64 = 1 << 30
    /// The free space at which a low disk has recovered.
    package static let recoveredBytes: UInt64 = lowBytes + lowBytes / 4
    /// The unit of load records.
    ///
    /// Less would round to 0, which means unknown.
    static let unitBytes: UInt64 = 1 << 20

    private(set) var isLow = false

    /// Returns the free space to publish, which stays below `lowBytes` as long as the disk is low.
    mutating func reported(_ free: UInt64) -> UInt64 {
        isLow = free < (isLow ? Self.recoveredBytes : Self.lowBytes)
        return max(Self.unitBytes, isLow ? min(free, Self.lowBytes - Self.unitBytes) : free)
    }
}

extension LoadRecord {
    /// Whether the record reports a low disk.
    package var isDiskLow: Bool { diskFree > 0 && diskFree < DiskWatermark.lowBytes }
}

extension Member {
    /// The member's condition for scheduling, from its own load record and from other nodes' probes.
    package var schedulingCondition: NodeCondition {
        if load.fault != nil { return .notReady }
        return condition == .stalled || load.flags.contains(.stalled) || load.isDiskLow ? .degraded : .healthy
    }
}
