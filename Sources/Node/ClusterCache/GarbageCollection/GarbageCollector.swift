package import Cluster
internal import ClusterModel
internal import ContentStore
internal import Files
package import GarbageCollection
internal import Glibc
package import Interfaces
package import Logging
internal import Snapshots
internal import Tasks
package import Telemetry
internal import Worker

/// Keeps a node's disk within its limits: before work needs room, while it runs, after it, and as things grow old.
///
/// What goes is `GCPlan`'s decision, and when it is time `DiskGauge`'s.
package actor GarbageCollector {
    /// What it looks at and removes from.
    package struct Backend: Sendable {
        var report: @Sendable () async throws -> DiskUsageReport
        /// The names of those things that other nodes keep for `RecordIndex.leaseTime`, by their own word.
        var leasedByPeers: @Sendable ([CacheUsage]) async -> Set<String>
        /// What came into use since the report stays, and what other nodes have promised if that is too long ago; each thing
        /// that is gone is told.
        var remove: Removal
        /// The bytes of the node's layers; reads nothing from the disk.
        var layerBytes: @Sendable () -> Int64

        package typealias Listener = @Sendable (CacheUsage) async throws -> Void
        /// Nothing counts on another node's copy without an instant for the end of its promise.
        package typealias Removal =
            @Sendable ([CacheUsage], _ leasedUntil: ContinuousClock.Instant?, @escaping Listener) async throws -> Void

        /// Neither may block: whoever asks for room waits for this actor.
        package init(
            report: @escaping @Sendable () async throws -> DiskUsageReport,
            leasedByPeers: @escaping @Sendable ([CacheUsage]) async -> Set<String>, remove: @escaping Removal,
            layerBytes: @escaping @Sendable () -> Int64 = { 0 }
        ) {
            self.report = report
            self.leasedByPeers = leasedByPeers
            self.remove = remove
            self.layerBytes = layerBytes
        }
    }

    /// Room that somebody asks for.
    private struct SpaceRequest {
        var bytes: Int64 = 0
        /// Whether work has failed for want of it.
        var isUrgent = false
    }

    /// Longest wait of work for room; then it begins all the same, and the disk has the last word.
    private static let reclaimTimeout = Duration.seconds(30)
    /// The same of work that has failed for want of it.
    private static let urgentReclaimTimeout = Duration.seconds(300)
    /// Between two looks at the free space and at whether the policies are due.
    private static let pollInterval = Duration.seconds(1)
    /// A removal may free less than planned, as with files that other things have too: then it goes on.
    private static let roundsMax = 4
    /// What counts on other nodes' copies goes within this time after they were asked, or stays.
    private static let peerLeaseTTL = RecordIndex.leaseTTL - .seconds(5)
    /// So many times the room that was there gets work that found the disk full.
    private static let retryGrowthFactor: Int64 = 4
    /// With less than this more another attempt would end as the last one.
    private static let gainMin: Int64 = 16 << 20
    /// Between two words on a disk on which nothing more can go.
    private static let warningInterval: Int64 = 600_000_000_000

    private let limits: DiskLimits
    private let path: String
    private let jobs: TaskRegistry
    private let logger: Logger
    private let meters: MetricCounters
    /// The file system's bytes; nil when it cannot be asked.
    let disk: @Sendable () -> (free: Int64, total: Int64)?
    private(set) var backend: Backend?
    private var tracker = DiskUsageTracker()
    /// Fulfilled when the running collection ends; nil while none is running.
    private var collection: Promise<Void>?
    /// The most that anybody asked for since the last collection began.
    private var pending = SpaceRequest()
    private var lastWarning: Int64?
    /// The size of each cache mount when no step last used it.
    private var idleMountBytes: [String: Int64] = [:]

    /// Does nothing before `start`; `path` is what messages call the disk that `disk` measures.
    package init(
        _ limits: DiskLimits, at path: String, jobs: TaskRegistry, logger: Logger, meters: MetricCounters = MetricCounters(),
        disk: @escaping @Sendable () -> (free: Int64, total: Int64)?
    ) {
        self.limits = limits
        self.path = path
        self.jobs = jobs
        self.logger = logger
        self.meters = meters
        self.disk = disk
    }

    /// Lets it remove things from now on.
    package func start(_ backend: Backend) { self.backend = backend }

    /// Follows the policies, and makes room while work writes, until the task is cancelled.
    package func run() async {
        while !Task.isCancelled {
            if tracker.isDue(at: Self.now) || needsSpace(for: 0) { begin() }
            do { try await Task.sleep(for: Self.pollInterval) } catch { return }
        }
    }

    // MARK: Room

    /// What the disk has free now; nil when it cannot be asked.
    var freeBytes: Int64? { disk()?.free }

    /// How much a step that starts now may write; nil for no limit.
    package var stepLimit: StepDiskLimit? {
        guard let (free, total) = disk() else { return limits.stepLimit(on: 0, share: 0) }
        // The first account of a large store takes a while.
        let cache = tracker.total(whenFree: free) ?? backend?.layerBytes() ?? 0
        return limits.stepLimit(on: total, share: min(total, cache + free))
    }

    /// Returns once there is room for work that writes `bytes`, or as much of it as can be made.
    ///
    /// Nearly always at once: only a disk near its limits is looked at closely. Nothing goes for what no disk of this size
    /// can take, as a peer may say anything of a layer.
    package func reclaimSpace(for bytes: Int64 = 0) async {
        tracker.recordActivity()
        guard needsSpace(for: bytes) else { return }
        _ = try? await withTimeout(Self.reclaimTimeout) {
            await self.collect(for: SpaceRequest(bytes: bytes))
            // It may have been under way already, for less.
            if await self.needsSpace(for: bytes) { await self.collect(for: SpaceRequest(bytes: bytes)) }
        }
    }

    /// Makes room for a copy of another node's result; false when `bytes` do not fit below the ceiling then.
    package func reclaimSpace(forReplicaOf bytes: Int64) async -> Bool {
        await reclaimSpace(for: bytes)
        guard let (free, total) = disk() else { return true }
        guard (0...total).contains(bytes) else { return false }
        let own = tracker.total(whenFree: free)
        return limits.hardLimit(on: total, share: own.map { $0 + free } ?? total).admits(
            bytes, total: own ?? 0, free: free)
    }

    /// Makes much more room than there is, for work that found the disk full; all that can be made if it `isLast`.
    ///
    /// False when there is hardly more then. What the work wrote has to be gone. A step never gets more than its limit.
    package func reclaimAfterDiskFull(isLast: Bool, isForStep: Bool) async -> Bool {
        guard backend != nil, let before = disk() else { return false }
        // Work that has written more than the whole cache would fill its place as well, and cost all who need it.
        guard before.free < tracker.total(whenFree: before.free) ?? .max else { return false }
        let most = min(before.total, isForStep ? stepLimit?.bytes ?? .max : .max)
        let bytes = isLast ? most : min(most, Self.retryGrowthFactor * max(before.free, Self.gainMin))
        _ = try? await withTimeout(Self.urgentReclaimTimeout) {
            // One that is under way has begun for less.
            await self.collectionEnd()
            await self.collect(for: SpaceRequest(bytes: bytes, isUrgent: true))
        }
        return (disk()?.free ?? 0) >= before.free + max(Self.gainMin, before.free / 10)
    }

    /// Whether something would have to go before `bytes` are written.
    package func needsSpace(for bytes: Int64) -> Bool {
        guard let backend, let (free, total) = disk(), (0...total).contains(bytes) else { return false }
        tracker.record(layerBytes: backend.layerBytes())
        let hardLimit = limits.hardLimit(on: total, share: tracker.total(whenFree: free).map { $0 + free } ?? total)
        return tracker.needsCollection(for: bytes, free: free, below: hardLimit, now: Self.now)
    }

    private func collect(for request: SpaceRequest) async {
        pending.bytes = max(pending.bytes, request.bytes)
        pending.isUrgent = pending.isUrgent || request.isUrgent
        begin()
        await collectionEnd()
    }

    private func collectionEnd() async { _ = try? await collection?.value }

    // MARK: Collection

    /// Starts a collection unless one is under way.
    private func begin() {
        guard collection == nil, let backend else { return }
        collection = Promise()
        jobs.start { await self.collect(backend) }
    }

    private func collect(_ backend: Backend) async {
        let (began, request) = (Self.now, pending)
        pending = SpaceRequest()
        var hasSpace = false
        do { hasSpace = try await reclaimSpace(request, backend) } catch {
            if !(error is CancellationError) {
                logger.warning("garbage collection failed", metadata: ["error": "\(error)"])
            }
        }
        tracker.collected(since: began, at: Self.now, hasSpace: hasSpace)
        meters.update { $0.gcDurations.add(.nanoseconds(Self.now - began)) }
        // Who asked for room meanwhile looks again whether it is there.
        pending = SpaceRequest()
        collection.take()?.fulfil(())
    }

    private func reclaimSpace(_ request: SpaceRequest, _ backend: Backend) async throws -> Bool {
        var (entries, freed, hasSpace) = (0, Int64(0), true)
        for _ in 0..<Self.roundsMax {
            tracker.record(layerBytes: backend.layerBytes())
            tracker.beginScan()
            let report = withoutRunningWrites(try await backend.report())
            // Before the first question: each promise holds for longer.
            let leasedUntil = ContinuousClock.now + Self.peerLeaseTTL
            let (plan, canReclaim) = try await Self.plan(limits, report, request, backend)
            tracker.record(layerBytes: backend.layerBytes())
            if !plan.removals.isEmpty { try await backend.remove(plan.removals, leasedUntil) { _ in } }
            tracker.record(layerBytes: backend.layerBytes())
            let free = disk()?.free ?? plan.free
            let total = plan.total(whenFree: free)
            tracker.record(total: total, free: free)
            entries += plan.removals.count
            freed += max(0, free - report.freeBytes)
            // Others write, too: what a look at the disk leaves open the next account tells.
            let hardLimit = limits.hardLimit(on: report.diskBytes, share: total + free)
            hasSpace = plan.removals.isEmpty ? canReclaim : hardLimit.admits(request.bytes, total: total, free: free)
            if hasSpace || !canReclaim || plan.removals.isEmpty { break }
        }
        if entries > 0 {
            meters.update { $0.gcFreedBytes += UInt64(clamping: freed) }
            logger.notice("garbage collection evicted unused cache", metadata: ["entries": "\(entries)", "bytesFreed": "\(freed)"])
        }
        if !hasSpace { warn() }
        return hasSpace
    }

    /// Counts cache mounts that are in use at their earlier size.
    ///
    /// Like other writes of a running step, their growth reduces the free space but is not yet cache. Otherwise a step that
    /// writes without end would evict everything else for `--cache-max`.
    private func withoutRunningWrites(_ report: DiskUsageReport) -> DiskUsageReport {
        var (report, sizes) = (report, [String: Int64]())
        for (index, record) in report.records.enumerated() where record.kind == "exec.cachemount" {
            if record.isInUse { report.records[index].size = min(record.size, idleMountBytes[record.id] ?? 0) }
            sizes[record.id] = report.records[index].size
        }
        idleMountBytes = sizes
        return report
    }

    /// Elsewhere: a plan for all that a large node keeps takes a while.
    @concurrent private static func plan(
        _ limits: DiskLimits, _ report: DiskUsageReport, _ request: SpaceRequest, _ backend: Backend
    ) async throws -> (GCPlan, canReclaim: Bool) {
        var search = EvictionPlanner(
            report, limits, for: request.bytes, isUrgent: request.isUrgent, now: UnixTime.now())
        while true {
            switch try search.next() {
            case .confirm(let entries): search.confirmed(entries, leased: await backend.leasedByPeers(entries))
            case .done(let plan, let hasSpace): return (plan, hasSpace)
            }
        }
    }

    // MARK: Words

    private func warn() {
        if let lastWarning, Self.now - lastWarning < Self.warningInterval { return }
        lastWarning = Self.now
        if let (free, total) = disk(), let own = tracker.total(whenFree: free),
            let most = limits.hardLimit(on: total, share: own + free).bytesMax, own > most
        {
            return logger.warning(
                """
                --cache-max is \(most / 1_000) kB, but \(own / 1_000) kB are in use: builds continue, and their results are \
                removed when they end; raise --cache-max to keep them
                """)
        }
        logger.warning("not enough disk space for steps: \(diskUsageSummary)")
    }

    /// Who has the disk, and what helps when nothing more can go.
    package var diskUsageSummary: String {
        guard let (free, total) = disk() else { return "the disk of \(path) cannot be measured" }
        func megabytes(_ bytes: Int64) -> String { "\(max(0, bytes) / 1_000_000) MB" }
        let own = tracker.total(whenFree: free) ?? 0
        return """
            \(megabytes(free)) of the \(megabytes(total)) of the disk of \(path) are free, \(megabytes(own)) are the node's \
            cache, in use or reserved, and \(megabytes(total - free - own)) belong to other programs; free space there, raise \
            --cache-max if it is set, or give the node a larger disk with --root
            """
    }

    private static let origin = ContinuousClock.now
    /// Nanoseconds of a clock that never goes back.
    private static var now: Int64 { (ContinuousClock.now - origin).nanoseconds }

    // MARK: Retry after a full disk

    /// The last attempt begins when everything has gone that nobody uses.
    private static let attemptsMax = 3
    /// With less free space than this an error is one of the disk, whatever it says.
    private static let fullBytes: Int64 = 1 << 20

    /// Does work, and does it anew with more room if it found the disk full.
    ///
    /// What it needs has to stay meanwhile. `progress` shows the wait for more room.
    package nonisolated func retryingOnDiskFull<Value: Sendable>(
        _ progress: @escaping OperationContext.Progress, for work: () async throws -> Value
    ) async throws -> Value {
        var attempts = 0
        while true {
            do { return try await work() } catch {
                attempts += 1
                guard attempts < Self.attemptsMax, await isOutOfSpace(error) else { throw error }
                let isLast = attempts + 1 == Self.attemptsMax
                let isForStep = error is OperationError
                let hasMore = try await WaitNotice.during(
                    "the node's disk is full; running garbage collection before retrying", progress
                ) { _ in await reclaimAfterDiskFull(isLast: isLast, isForStep: isForStep) }
                guard hasMore, !Task.isCancelled else { throw error }
            }
        }
    }

    /// Whether work failed for want of room, by its error or by what is left on the disk.
    package func isOutOfSpace(_ error: any Error) -> Bool {
        guard !(error is CancellationError) else { return false }
        if case OperationError.limitExceeded = error { return false }
        return Self.isDiskFull(error) || freeBytes.map { $0 < Self.fullBytes } ?? false
    }

    /// Whether an error says that a disk has no room; one that is broken is not mended by removing things.
    static func isDiskFull(_ error: any Error) -> Bool {
        switch error {
        case OperationError.diskFull, SnapshotError.diskFull, ContentStoreError.diskFull: true
        case OperationError.system(let error): error.code == ENOSPC
        case let error as SystemError: error.code == ENOSPC
        default: false
        }
    }

    // MARK: Disk usage and prune

    /// Tells what matches a request, or removes it and tells what has gone.
    ///
    /// - Throws: when a filter cannot be read, before anything goes, and what `tell` throws: then the rest stays.
    package nonisolated func handle(
        _ request: UsageRequest, onRecord: @escaping Backend.Listener
    ) async throws -> DiskBytes {
        // Before its start a node has nothing to say.
        guard let backend = await backend else { throw CancellationError() }
        switch request {
        case .list(let filters):
            let filter = try UsageFilter(filters)
            for record in try await backend.report().records where filter.matches(record) { try await onRecord(record) }
        case .prune(let policy):
            _ = try UsageFilter(policy.filters)
            var plan = GCPlan(try await backend.report(), now: UnixTime.now())
            try plan.apply(policy)
            if !plan.removals.isEmpty { try await backend.remove(plan.removals, nil, onRecord) }
        }
        let disk = disk()
        return DiskBytes(free: disk?.free ?? 0, total: disk?.total ?? 0)
    }
}
