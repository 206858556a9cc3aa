internal import Files
internal import Glibc
internal import Interfaces
internal import Synchronization
package import Tasks

/// Measures what a running container has written to the node's disk.
///
/// That is the upper directories of its overlays, the files of its cache mounts that changed since it started, and deleted
/// files that it holds open. A scan of those is expensive, so it runs only when the file system has lost enough free space for
/// the container to be over its limit, and periodically, because files that others delete can hide a loss.
struct DiskUsageMeter: Sendable {
    /// Every file counts at least this much, so that empty files count too.
    static let entryBytes: Int64 = 4_096
    /// The free space is read often enough to catch a writer of this speed near its limit.
    private static let bytesPerMillisecond: Int64 = 2_000_000
    private static let intervalMilliseconds: ClosedRange<Int64> = 10...250
    /// An untrusted container learns from a scan that it has to return borrowed space.
    private static let scanInterval = (trusted: Duration.seconds(10), untrusted: Duration.seconds(2))
    /// Pauses between scans, as multiples of the last scan's duration: at least, and for periodic scans.
    private static let pauseFactor = (minimum: 4, periodic: 50)
    private static let unchargedDivisor: Int64 = 64
    /// An untrusted container is also scanned whenever it may have written its limit divided by this.
    private static let reportDivisor: Int64 = 16

    private let limit: StepDiskLimit
    private let root: String
    private let upperDirectories: [String]
    private let cacheDirectories: [String]
    private let cgroup: Cgroup?
    /// Adds the result of each scan to what the other work of the cache scope is writing.
    private let charged: DiskWrite
    private let started: (seconds: Int, nanoseconds: Int)
    private var freeBytes: Int64
    /// The result of the last scan, plus every loss of free space since.
    private(set) var estimate: Int64 = 0
    private var lastScan = (end: SuspendingClock.now, duration: Duration.zero, bytes: Int64(0))
    /// The highest total of bytes written that was observed for the container's processes; nil if unknown.
    private var processBytes: Int64?

    /// Starts to measure; `root` is a path on the node's disk.
    init(
        _ limit: StepDiskLimit, root: String, upperDirectories: [String], cacheDirectories: [String],
        cgroup: Cgroup?, charged: DiskWrite
    ) {
        self.limit = limit
        self.root = root
        self.upperDirectories = upperDirectories
        self.cacheDirectories = cacheDirectories
        self.cgroup = cgroup
        self.charged = charged
        // The clock of file times.
        var now = timespec()
        clock_gettime(CLOCK_REALTIME_COARSE, &now)
        started = (now.tv_sec, now.tv_nsec)
        freeBytes = FileSystem.space(at: root)?.free ?? 0
        charged.noteFreeSpace(freeBytes)
    }

    /// The time until `exceededLimit` should be called again.
    var interval: Duration { Self.interval(forWriting: limit.bytes - estimate) }

    /// Returns the time between two reads of the free space while `bytes` may still be written.
    static func interval(forWriting bytes: Int64) -> Duration {
        let range = intervalMilliseconds
        return .milliseconds(min(range.upperBound, max(range.lowerBound, bytes / bytesPerMillisecond)))
    }

    /// The limit, if the running container is over it.
    mutating func exceededLimit() -> StepDiskLimit? {
        updateEstimate()
        let interval = charged.isUntrusted ? Self.scanInterval.untrusted : Self.scanInterval.trusted
        // The limits of trusted steps depend on what untrusted ones have written.
        let pause =
            estimate > limit.bytes
                || charged.isUntrusted && estimate - lastScan.bytes > limit.bytes / Self.reportDivisor
            ? lastScan.duration * Self.pauseFactor.minimum
            : max(interval, lastScan.duration * Self.pauseFactor.periodic)
        guard lastScan.end.duration(to: .now) >= pause else { return nil }
        return scanForExceededLimit()
    }

    /// The limit, if the container was over it when it exited.
    mutating func exceededLimitAtExit() -> StepDiskLimit? {
        updateEstimate()
        // It may have filled the disk since its processes were last seen, also with space that others freed meanwhile.
        let isFull = freeBytes < FreeSpaceMonitor.fullBytes
        if isFull { processBytes = nil }
        // The files of a gateway container or a repository stay, so more than a little of a scope's share must count.
        let threshold = limit.shareMessage == nil ? limit.bytes : limit.bytes / Self.unchargedDivisor
        return isFull || estimate > threshold ? scanForExceededLimit() : nil
    }

    private mutating func scanForExceededLimit() -> StepDiskLimit? {
        guard scan() <= limit.bytes else { return limit }
        do { try charged.measure(estimate) } catch { return StepDiskLimit(error) }
        charged.noteFreeSpace(freeBytes)
        return nil
    }

    /// The directories of cache mounts whose changed files exceed a tenth of the limit.
    ///
    /// Files of a failed step normally stay. These would evict the rest of the cache, here and at nodes that fetch the mount.
    var overfilledCacheDirectories: [String] {
        cacheDirectories.filter { directory in
            var bytes: Int64 = 0
            walkChangedFiles(in: directory) { bytes += Self.bytes(of: $0) }
            return bytes > limit.bytes / 10
        }
    }

    private mutating func updateEstimate() {
        guard let free = FileSystem.space(at: root)?.free else { return }
        estimate += max(0, freeBytes - free)
        freeBytes = free
    }

    private mutating func scan() -> Int64 {
        let start = SuspendingClock.now
        let processes = cgroup?.processes ?? []
        var seen: Set<ino_t> = []
        func count(_ status: stat) -> Int64 {
            status.st_nlink == 1 || seen.insert(status.st_ino).inserted ? Self.bytes(of: status) : 0
        }
        var (own, cached) = (Int64(0), Int64(0))
        for directory in upperDirectories { FileTree.walk(directory) { _, _, status in own += count(status) } }
        for status in deletedFiles(of: processes) { own += count(status) }
        for directory in Set(cacheDirectories) { walkChangedFiles(in: directory) { cached += count($0) } }
        // Other steps write to shared mounts too, and a change of metadata makes a whole file look new.
        let written = cacheDirectories.isEmpty ? [] : processes.compactMap(Self.bytesWritten)
        if !written.isEmpty { processBytes = max(processBytes ?? 0, written.reduce(0, +)) }
        estimate = own + min(cached, processBytes ?? .max)
        lastScan = (.now, start.duration(to: .now), estimate)
        return estimate
    }

    private func walkChangedFiles(in directory: String, _ visit: (stat) -> Void) {
        FileTree.walk(directory) { _, _, status in
            if (status.st_ctim.tv_sec, status.st_ctim.tv_nsec) >= started { visit(status) }
        }
    }

    /// Returns the deleted files on the node's disk that the processes hold open.
    private func deletedFiles(of processes: Set<pid_t>) -> [stat] {
        let total = FileSystem.space(at: root)?.total
        return processes.flatMap { pid in
            (DirectoryListing.names("/proc/\(pid)/fd") ?? []).compactMap { number -> stat? in
                let path = "/proc/\(pid)/fd/\(number)"
                guard let status = stat.of(path, followingLinks: true), status.isRegularFile, status.st_nlink == 0
                else { return nil }
                // An overlay has a device number of its own, but reports the size of its upper file system.
                return FileSystem.space(at: path)?.total == total ? status : nil
            }
        }
    }

    /// Returns the bytes that a process and its reaped children have written, including through mappings
    /// (proc_pid_io(5)).
    private static func bytesWritten(by pid: pid_t) -> Int64? {
        FileDescriptor.text(at: "/proc/\(pid)/io")?.split(separator: "\n")
            .filter { $0.hasPrefix("wchar:") || $0.hasPrefix("write_bytes:") }
            .compactMap { $0.split(separator: " ").last.flatMap { Int64($0) } }.max()
    }

    private static func bytes(of status: stat) -> Int64 { max(entryBytes, Int64(status.st_blocks) * 512) }
}

/// Runs work that writes to directories outside a container, and stops it when they exceed its scope's disk share.
///
/// The first directory must exist. The caller ends `charged` once it has stored or deleted what was written.
///
/// - Throws: `DiskShareError`, or the error of `work`.
package func withDiskShare<Value: Sendable>(
    of directories: [String], charging charged: DiskWrite, _ work: @escaping @Sendable () async throws -> Value
) async throws -> Value {
    guard let share = DiskWrite.account?.limit, let root = directories.first else { return try await work() }
    try DiskWrite.requireRoom(for: 0)
    let meter = Mutex(
        DiskUsageMeter(
            StepDiskLimit(share), root: root, upperDirectories: directories, cacheDirectories: [], cgroup: nil,
            charged: charged))
    let check = { @Sendable (isOver: Bool) async throws in
        let limit = try await BlockingThread.runPooled {
            meter.withLock { isOver ? $0.exceededLimitAtExit() : $0.exceededLimit() }
        }
        if let limit { throw DiskShareError(limitBytes: limit.bytes, description: limit.shareMessage ?? "") }
    }
    let value = try await firstToEnd(work) {
        while true {
            try await Task.sleep(for: meter.withLock(\.interval))
            try await check(false)
        }
    }
    try await check(true)
    return value
}
