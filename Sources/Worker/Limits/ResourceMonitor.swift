internal import Admission
internal import ClusterModel
internal import Files
internal import Interfaces
internal import Snapshots

/// Checks a running container against the node's limits.
///
/// The thread that waits for the container drives it.
final class ResourceMonitor {
    /// The monitored container and its limits.
    struct Subject: Sendable {
        var cgroup: Cgroup
        var limiter: CgroupLimiter
        var account: Account
        /// Whether the runtime creates its own cgroup below `cgroup`.
        var isNested: Bool
        /// The memory limit that the build has asked for.
        var ownMemoryBytes: Int64?
        /// False for a privileged container, which may cause OOM kills on purpose in cgroups of its own.
        var endsAtOOMKill: Bool
        /// Zero is no limit.
        var timeout: Duration
        var freeSpace: FreeSpaceMonitor
        var disk: DiskUsageMeter?
        /// Learns what `disk` measures, so that most of it is written back before the commit.
        var writes: PendingWrites?
        var scopeTimeout: Duration?
        var reportCPUTime: (@Sendable (Duration) -> Void)?
        var reportCPUs: (@Sendable (Double) -> Void)?
        var reportSample: (@Sendable (StepUsage) -> Void)?

        fileprivate var diskInterval: Duration { min(freeSpace.interval, disk?.interval ?? freeSpace.interval) }
    }

    /// The exit code of a process that was killed.
    static let killedCode: Int32 = 137
    private static let memoryInterval = Duration.milliseconds(250)
    /// The first interval between measurements of the CPUs; each further one is longer, up to `memoryInterval`.
    private static let cpuIntervalMin: Duration = .milliseconds(50)
    private static let sampleInterval: Duration = .seconds(2)
    /// A sample reads the names of this many of the newest processes.
    private static let sampledProcessesMax: Int = 64
    /// A smaller change in the use of CPUs is not reported.
    private static let cpusChangeMin: Double = 0.05

    /// The limit for which the container must be killed, or has failed.
    private(set) var violation: LimitViolation?
    /// The container's use of memory so far.
    private(set) var memory = MemoryUsage(peakBytes: 0)
    /// The process of the container's runtime, from which the usage is read if the container has no cgroup.
    var runtime: Int32?

    private var subject: Subject
    private let memoryMonitor: MemoryMonitor
    /// The time for which the machine is suspended does not count.
    private let start = SuspendingClock.now
    private var memoryDue: SuspendingClock.Instant
    private var diskDue: SuspendingClock.Instant
    private var cpuDue: SuspendingClock.Instant
    private var cpuTime = Duration.zero
    private var cpuTimeAtMemoryCheck: Duration = .zero
    private var reportedCPUs: Double?
    private var cpuWait: CPUWaitMonitor
    private var cpuReadAt: SuspendingClock.Instant
    private var processBytesMax: Int64 = 0
    private var lastSample: (elapsed: Duration, cpuTime: Duration) = (.zero, .zero)

    init(_ subject: Subject) {
        self.subject = subject
        memoryMonitor = MemoryMonitor(
            subject.cgroup, isUnified: Cgroup.isUnified, isNested: subject.isNested,
            limitBytes: subject.ownMemoryBytes, content: FileDescriptor.text(at:))
        cpuWait = CPUWaitMonitor(subject.cgroup, isUnified: Cgroup.isUnified, content: FileDescriptor.text(at:))
        cpuReadAt = start
        cpuDue = start + Self.cpuIntervalMin
        memoryDue = start + Self.memoryInterval
        diskDue = start + subject.diskInterval
    }

    /// The free space of the node's disk while the container has run.
    var freeSpace: FreeSpaceMonitor { subject.freeSpace }

    /// The container's usage until the last measurement.
    var usage: StepUsage {
        var usage = StepUsage(
            seconds: start.duration(to: cpuReadAt).inSeconds, cpuSeconds: cpuTime.inSeconds,
            peakBytes: max(memory.peakBytes, processBytesMax))
        usage.cpuWaitSeconds = cpuWait.seconds
        usage.availableBytes = subject.limiter.limits.memoryBytes(of: subject.account)
        return usage
    }

    /// The longest time that the caller may wait before it calls `check`.
    var waitMilliseconds: Int32 {
        Int32(max(0, SuspendingClock.now.duration(to: min(cpuDue, memoryDue, diskDue)) / .milliseconds(1))) + 1
    }

    /// Makes the measurements that are due; returns whether the container must be killed.
    func check() -> Bool {
        guard violation == nil else { return true }
        let now = SuspendingClock.now
        if now >= cpuDue {
            cpuDue = now + min(Self.memoryInterval, max(Self.cpuIntervalMin, start.duration(to: now) / 4))
            // More than one CPU lends no slot either.
            if let cpus = measureCPU().map({ min(1, $0) }), abs(cpus - (reportedCPUs ?? -1)) >= Self.cpusChangeMin {
                reportedCPUs = cpus
                subject.reportCPUs?(cpus)
            }
        }
        if now >= memoryDue {
            memoryDue = now + Self.memoryInterval
            let before: Duration = exchange(&cpuTimeAtMemoryCheck, with: cpuTime)
            // The memory of a container that has not run is unchanged, and frontends are idle most of the time.
            if cpuTime > before || before == .zero { checkMemory(code: 0) }
            subject.limiter.update(
                subject.cgroup, unreclaimableBytes: memoryMonitor.unreclaimableBytes,
                hasOwnMemoryLimit: subject.ownMemoryBytes != nil)
        }
        if start.duration(to: now) >= lastSample.elapsed + Self.sampleInterval {
            sample(after: start.duration(to: now))
        }
        if now >= diskDue {
            subject.freeSpace.sample()
            if violation == nil, let limit = subject.disk?.exceededLimit() { violation = .disk(limit) }
            subject.writes?.reach(subject.disk?.estimate ?? 0)
            diskDue = .now + subject.diskInterval
        }
        if violation == nil, subject.timeout > .zero, start.duration(to: now) >= subject.timeout {
            violation = .timeout(subject.timeout)
        }
        if violation == nil, let limit = subject.scopeTimeout, start.duration(to: now) >= limit {
            violation = .scopeTimeout(limit)
        }
        return violation != nil
    }

    private func sample(after elapsed: Duration) {
        let before: (elapsed: Duration, cpuTime: Duration) = exchange(&lastSample, with: (elapsed, cpuTime))
        guard let report = subject.reportSample else { return }
        var programs: [String] = []
        for process in subject.cgroup.processes.sorted().suffix(Self.sampledProcessesMax) where process != runtime {
            guard let line = FileDescriptor.text(at: "/proc/\(process)/comm") else { continue }
            let name: String = String(line.dropLast())
            if !programs.contains(name) { programs.append(name) }
        }
        var current: StepUsage = usage
        current.sample = StepUsage.Sample(
            cpus: (cpuTime - before.cpuTime) / (elapsed - before.elapsed),
            memoryBytes: memoryMonitor.unreclaimableBytes,
            programs: programs.suffix(StepUsage.Sample.programsMax))
        report(current)
    }

    /// Makes the last measurements after the container has exited by itself, while its cgroup exists.
    func finish(code: Int32, hasFailed: Bool) {
        subject.freeSpace.sample()
        measureCPU()
        guard violation == nil else { return }
        if hasFailed { subject.endsAtOOMKill = true }
        checkMemory(code: code)
        if violation == nil, let limit = subject.disk?.exceededLimitAtExit() { violation = .disk(limit) }
        if violation == nil, hasFailed, let limit = exhaustedPids { violation = .pids(limit) }
    }

    /// The directories of the cache mounts by which a container has exceeded the disk limit.
    var overfilledCacheMounts: [String] {
        if case .disk? = violation { subject.disk?.overfilledCacheDirectories ?? [] } else { [] }
    }

    /// Makes the last measurement that needs the runtime's process, which has exited and was not waited for yet.
    func runtimeExited() {
        if UserNamespace.current != nil { measureCPU() }
        runtime = nil
    }

    /// Reports while the container runs, so that a step that is cancelled or killed counts too.
    ///
    /// - Returns: the CPUs that it has used or waited for since the last call; nil if that is unknown.
    @discardableResult
    private func measureCPU() -> Double? {
        let elapsed = exchange(&cpuReadAt, with: .now).duration(to: cpuReadAt)
        var measured = subject.cgroup.cpuTime
        if measured == nil, let processes = runtime.map(ProcessTreeUsage.init) {
            measured = .seconds(processes.cpuSeconds)
            processBytesMax = max(processBytesMax, processes.bytes)
        }
        guard let used = measured, used > .zero, elapsed > .zero else { return nil }
        guard used > cpuTime else { return 0 }
        let (seconds, waited): (Double, Double) = ((used - cpuTime).inSeconds, cpuWait.seconds)
        cpuWait.sample(elapsed: elapsed.inSeconds, cpuSeconds: seconds)
        subject.reportCPUTime?(used - cpuTime)
        cpuTime = used
        return (seconds + cpuWait.seconds - waited) / elapsed.inSeconds
    }

    private func checkMemory(code: Int32) {
        memory = memoryMonitor.finish(code: code)
        let (limits, isEvicted) = (subject.limiter.limits, subject.limiter.hasEvicted(subject.cgroup))
        if isEvicted { memory.kill = .nodeOutOfMemory }
        // A shell may ignore the death of a child, and the step would then succeed with part of its work missing.
        if memory.kill == .nodeOutOfMemory, subject.endsAtOOMKill || isEvicted {
            let untrusted = subject.account.isUntrusted ? limits.untrustedMemoryBytes : nil
            violation = untrusted.map { .untrustedMemory($0) } ?? .memory(totalBytes: limits.totalMemoryBytes)
        } else if memory.kill == .ownLimit, subject.endsAtOOMKill, let bytes = subject.ownMemoryBytes {
            // The limit is not part of the cache key, so builds without it would get that result too.
            violation = .ownMemory(bytes)
        }
    }

    /// The pids limit, if the kernel has refused the container a process.
    private var exhaustedPids: Int64? {
        let events = FileDescriptor.text(at: subject.cgroup.file("pids.events", of: "pids"))
        return events.map { !$0.hasPrefix("max 0\n") } == true ? subject.limiter.limits.pids(of: subject.account) : nil
    }
}
