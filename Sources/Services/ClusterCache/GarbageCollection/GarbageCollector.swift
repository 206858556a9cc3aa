internal import Admission
package import Authorization
internal import Cluster
package import ClusterModel
internal import Files
package import GarbageCollection
package import Interfaces
package import Logging
internal import Synchronization
package import Tasks
package import Telemetry

/// Keeps a node's disk usage within its limits: before work needs space, while it runs, afterwards, and as entries
/// expire.
///
/// `GCPlan` decides what is evicted, and `DiskUsageTracker` decides when.
package actor GarbageCollector {
    /// A request for disk space.
    private struct SpaceRequest {
        var bytes: Int64 = 0
        /// Whether work has already failed on a full disk.
        var isUrgent = false
        /// How often work has run out of inodes.
        var inodeFailures = 0
    }

    /// The maximum time that work waits for space.
    ///
    /// It then starts anyway, and fails if the disk is full.
    private static let reclaimTimeout = Duration.seconds(30)
    /// The maximum wait for work that has already failed on a full disk.
    private static let urgentReclaimTimeout = Duration.seconds(300)
    /// The time between checks of the free space and of whether a periodic run is due.
    private static let pollInterval = Duration.seconds(1)
    /// The maximum number of rounds per run.
    ///
    /// Eviction may free less than planned, for example when files are shared.
    private static let roundsMax = 4
    /// Entries that rely on another node's replica are only evicted within this time after the lease request.
    private static let peerLeaseTTL = RecordIndex.leaseTTL - .seconds(5)
    /// Work that found the disk full is retried with this multiple of the previous free space.
    private static let retryGrowthFactor: Int64 = 4
    /// The minimum gain in free space that makes a retry worthwhile.
    static let gainMin: Int64 = 16 << 20
    /// The minimum time between warnings that no more space can be freed, in nanoseconds.
    private static let warningInterval: Int64 = 600_000_000_000

    /// What the runs of `performRuns` collect.
    @TaskLocal private static var storage: (any CollectedStorage)?

    private let limits: DiskLimits
    private let path: String
    private let logger: Logger
    private let meters: MetricCounters
    /// Returns the free and total size of the file system; nil if they are unavailable.
    let disk: @Sendable () -> (free: Int64, total: Int64)?
    /// Like `disk`, for inodes.
    private let inodes: @Sendable () -> (free: Int64, total: Int64)?
    /// The inodes that were neither free nor cache at the last scan.
    private var foreignInodes: Int64 = 0
    /// Returns the size of the layers, without reading the disk.
    private let layerBytes: @Sendable () -> Int64
    private var tracker = DiskUsageTracker()
    private let liveScopes: LiveSetting<ScopePolicies>
    private nonisolated var scopes: ScopePolicies { liveScopes.current }
    nonisolated let ledger = Mutex(DiskLedger())
    private let runs: SingleFlight<NoKey, Void>
    /// The work that `runs` has started; `performRuns` carries it out.
    private let startedRuns: AsyncStream<@Sendable () async -> Void>
    /// Fulfilled when the current run starts to evict, or ends without evicting; nil afterwards.
    private var currentPlan: Promise<Void>?
    /// The largest request for the current run, which reads it once, at its start.
    private var pending = SpaceRequest()
    private var lastWarning: Int64?
    /// The size of each cache mount when it was last idle.
    private var idleMountBytes: [String: Int64] = [:]

    /// Creates a collector whose runs wait for `run(on:)`, because the owners of the data need the collector.
    ///
    /// Messages use `path` to name the disk that `disk` measures.
    package init(
        _ limits: DiskLimits, at path: String, logger: Logger, meters: MetricCounters = MetricCounters(),
        scopes: LiveSetting<ScopePolicies> = LiveSetting(ScopePolicies()), layerBytes: @escaping @Sendable () -> Int64,
        disk: @escaping @Sendable () -> (free: Int64, total: Int64)?,
        inodes: @escaping @Sendable () -> (free: Int64, total: Int64)? = { nil }
    ) {
        self.limits = limits
        self.path = path
        self.logger = logger
        self.meters = meters
        liveScopes = scopes
        self.layerBytes = layerBytes
        self.disk = disk
        self.inodes = inodes
        let (started, feed) = AsyncStream.makeStream(of: (@Sendable () async -> Void).self)
        startedRuns = started
        runs = SingleFlight { if case .enqueued = feed.yield($0) { true } else { false } }
    }

    /// Shortens the time until the next periodic run.
    package func recordActivity() { tracker.recordActivity() }

    /// Applies the policies periodically, and frees space while work writes, until the task is cancelled.
    func run(on storage: any CollectedStorage) async {
        async let performed: Void = performRuns(on: storage)
        repeat {
            let isScopeAtLimit = ledger.withLock(\.needsScan) && tracker.delayOfScopeRun(at: Self.now) == 0
            if tracker.isDue(at: Self.now) || isScopeAtLimit || needsEarlyRun || needsSpace(for: 0) { begin() }
        } while (try? await Task.sleep(for: Self.pollInterval)) != nil
        await performed
    }

    /// Whether work is approaching the hard limit, where it would have to wait for a run.
    private var needsEarlyRun: Bool {
        guard let (free, total) = disk(), let own = tracker.total(whenFree: free) else { return false }
        return tracker.needsEarlyGC(
            free: free, target: limits.freeSpaceTarget(on: total, share: own + free),
            above: limits.hardLimit(on: total, share: own + free), now: Self.now)
    }

    // MARK: Shares of cache scopes

    /// The size of the cache on a disk that no other program uses.
    package nonisolated var capacity: Int64 {
        let total = disk()?.total ?? 0
        return limits.capacity(on: total, share: total)
    }

    /// Returns the account for work of a scope that starts now.
    ///
    /// Without `isLimited`, it only marks what is stored, for work that other scopes may wait for.
    package nonisolated func account(of scope: CacheScope, isLimited: Bool = true) -> any DiskAccount {
        let account = scopes.account(of: scope)
        return ScopeDiskAccount(
            owner: scopes.owner(of: scope), untrustedTenant: account.isUntrusted ? account.tenant : nil,
            shares: isLimited ? byteLimits(of: scope) : [:], borrower: DiskLedger.borrower(of: scope, scopes),
            collector: self)
    }

    /// Returns the limits of a scope's work that starts now.
    package nonisolated func byteLimits(of scope: CacheScope) -> [DiskOwner: Int64] {
        let total = disk()?.total ?? 0
        return ledger.withLock { $0.limits(of: scope, scopes, limits, on: total) }
    }

    /// Returns the scopes that have borrowed space which is no longer free; it scans the disk while there are loans.
    package func scopesOverLoan() async -> Set<CacheScope> {
        guard ledger.withLock(\.hasLoans) else { return [] }
        if tracker.delayOfScopeRun(at: Self.now) == 0 { begin() }
        await waitForCurrentRun()
        return ledger.withLock(\.overLoan)
    }

    /// Returns when the borrowers' steps have failed or their builds are cancelled, and their excess is evicted.
    private func recallLoans() async throws {
        ledger.withLock { $0.recall(at: UnixTime.now()) }
        while true {
            let unmeasured = DiskWrite.unmeasuredUntrustedBytes(whenFree: disk()?.free ?? .max)
            let hadLoans = unmeasured >= Self.gainMin || ledger.withLock(\.hasLoans)
            await waitForCurrentRun()
            _ = try await begin().value
            guard hadLoans else { return }
            try await Task.sleep(for: Self.pollInterval)
        }
    }

    /// Waits for a run that began after this call, unless an earlier one finds the work within its limits.
    func scan(for limits: DiskLedger.Limits) async {
        _ = try? await withTimeout(Self.reclaimTimeout) { try await self.runIfUncertain(limits) }
    }

    private func runIfUncertain(_ limits: DiskLedger.Limits) async throws {
        await waitForCurrentRun()
        guard ledger.withLock({ $0.isUncertain(limits) }) else { return }
        try await Task.sleep(for: .nanoseconds(tracker.delayOfScopeRun(at: Self.now)))
        begin()
        await waitForCurrentRun()
    }

    // MARK: Disk space

    /// The disk limit for a step of the current account that starts now; nil if there is none.
    package var stepLimit: StepDiskLimit? {
        let own = nodeStepLimit
        guard let share = DiskWrite.account?.limit, share.limitBytes < own?.bytes ?? .max else { return own }
        return StepDiskLimit(share)
    }

    private var nodeStepLimit: StepDiskLimit? {
        guard let (free, total) = disk() else { return limits.stepLimit(on: 0, share: 0) }
        // The first scan of a large store takes a while.
        let cache = tracker.total(whenFree: free) ?? layerBytes()
        // A trusted step may take back what pull requests use.
        let lent = DiskWrite.account?.isUntrusted == true ? 0 : untrustedBytes(whenFree: free)
        return limits.stepLimit(on: total, share: min(total, cache + free), free: min(total, free + lent))
    }

    private func untrustedBytes(whenFree free: Int64) -> Int64 {
        ledger.withLock(\.untrustedBytes) + DiskWrite.unmeasuredUntrustedBytes(whenFree: free)
    }

    /// Waits until there is space for writing `bytes`, or until as much as possible has been freed.
    ///
    /// It returns at once unless the disk is near its limits. Requests that exceed the disk's size evict nothing,
    /// because layer sizes reported by peers are untrusted.
    package func reclaimSpace(for bytes: Int64 = 0) async {
        let bytes = min(bytes, DiskWrite.account?.limit?.limitBytes ?? .max)
        tracker.recordActivity()
        guard needsSpace(for: bytes) else {
            if needsEarlyRun { begin() }
            return
        }
        _ = try? await withTimeout(Self.reclaimTimeout) {
            await self.collect(for: SpaceRequest(bytes: bytes))
            // The run may have started earlier, for a smaller request.
            if await self.needsSpace(for: bytes) { await self.collect(for: SpaceRequest(bytes: bytes)) }
        }
    }

    /// Frees space for a replica of another node's result; returns whether `bytes` then fit within the hard limit.
    package func reclaimSpace(forReplicaOf bytes: Int64) async -> Bool {
        await reclaimSpace(for: bytes)
        guard let (free, total) = disk() else { return true }
        guard (0...total).contains(bytes) else { return false }
        let own = tracker.total(whenFree: free)
        let hardLimit = limits.hardLimit(on: total, share: own.map { $0 + free } ?? total)
        return hardLimit.admits(bytes, total: own ?? 0, free: tracker.expectedFree(free, above: hardLimit))
    }

    /// Frees much more space than is available, for work that found the disk full; with `isLast`, as much as possible.
    ///
    /// Returns false if hardly any space was gained. The work's partial output must already be deleted. A step never
    /// gets more than its disk limit.
    package func reclaimAfterDiskFull(isLast: Bool, isForStep: Bool) async -> Bool {
        guard let before = disk() else { return false }
        if DiskWrite.account?.isUntrusted != true, untrustedBytes(whenFree: before.free) >= Self.gainMin {
            _ = try? await withTimeout(Self.reclaimTimeout) { try await self.recallLoans() }
            if !isLast, disk()?.free ?? 0 >= before.free + Self.gainMin { return true }
        }
        // Nothing tells which of the two the work has run out of, so the scarcer one is freed first.
        if let (free, total) = inodes(), Double(free) / Double(total) < Double(before.free) / Double(before.total),
            free < total - free - foreignInodes
        {
            await collect(urgently: SpaceRequest(isUrgent: true, inodeFailures: isLast ? 2 : 1))
            if !isLast, inodes()?.free ?? 0 > free + free / 10 { return true }
            if await reclaimBytes(after: before, isLast: isLast, isForStep: isForStep) { return true }
            return inodes()?.free ?? 0 > free + free / 10
        }
        return await reclaimBytes(after: before, isLast: isLast, isForStep: isForStep)
    }

    private func reclaimBytes(after before: (free: Int64, total: Int64), isLast: Bool, isForStep: Bool) async -> Bool {
        // Work that has written more than the size of the whole cache would fill that space too, at the cost of other
        // builds.
        guard before.free < tracker.total(whenFree: before.free) ?? .max else { return false }
        let most = min(before.total, (isForStep ? stepLimit?.bytes : DiskWrite.account?.limit?.limitBytes) ?? .max)
        let bytes = isLast ? most : min(most, Self.retryGrowthFactor * max(before.free, Self.gainMin))
        await collect(urgently: SpaceRequest(bytes: bytes, isUrgent: true))
        return (disk()?.free ?? 0) >= before.free + max(Self.gainMin, before.free / 10)
    }

    private func collect(urgently request: SpaceRequest) async {
        _ = try? await withTimeout(Self.urgentReclaimTimeout) {
            // A run that is in progress started with a smaller request.
            await self.waitForCurrentRun()
            await self.collect(for: request)
        }
    }

    private var inodeUsage: InodeUsage? {
        inodes().map { InodeUsage(free: $0.free, total: $0.total, foreign: foreignInodes) }
    }

    /// Whether something must be evicted before `bytes` can be written.
    package func needsSpace(for bytes: Int64) -> Bool {
        guard let (free, total) = disk(), (0...total).contains(bytes) else { return false }
        tracker.record(layerBytes: layerBytes())
        let hardLimit = limits.hardLimit(on: total, share: tracker.total(whenFree: free).map { $0 + free } ?? total)
        return tracker.needsGC(for: bytes, free: free, below: hardLimit, now: Self.now)
            || inodeUsage?.isLow == true && !tracker.isBackingOff(at: Self.now)
    }

    private func collect(for request: SpaceRequest) async {
        let run = begin()
        pending.bytes = max(pending.bytes, request.bytes)
        pending.isUrgent = pending.isUrgent || request.isUrgent
        pending.inodeFailures = max(pending.inodeFailures, request.inodeFailures)
        _ = try? await currentPlan?.value
        if request.isUrgent || needsSpace(for: request.bytes) { _ = try? await run.value }
    }

    private func waitForCurrentRun() async { _ = try? await runs.current()?.value }

    // MARK: Runs

    /// Requests a run unless one is in progress, and returns its end, which has failed once the node stops.
    @discardableResult
    private func begin() -> Promise<Void> {
        if let run = runs.current() { return run }
        let run = runs.start { await self.performRun() }
        // Callers that requested space during the last run check again whether it is available.
        pending = SpaceRequest()
        currentPlan = run.outcome == nil ? Promise() : nil
        return run
    }

    /// Performs the requested runs, one at a time, until the task is cancelled.
    func performRuns(on storage: any CollectedStorage) async {
        await Self.$storage.withValue(storage) { for await run in startedRuns { await run() } }
    }

    private func performRun() async {
        defer {
            runs.forget()
            currentPlan.take()?.fulfil(())
        }
        guard let backend = Self.storage, !Task.isCancelled else { return }
        let (began, request) = (Self.now, pending)
        var hasSpace = false
        do { hasSpace = try await reclaimSpace(request, backend) && inodeUsage?.isLow != true } catch {
            if !(error is CancellationError) {
                logger.warning("garbage collection failed", metadata: ["error": "\(error)"])
            }
        }
        tracker.collected(since: began, at: Self.now, hasSpace: hasSpace)
        meters.update { $0.gcDurations.add(.nanoseconds(Self.now - began)) }
    }

    private func reclaimSpace(_ request: SpaceRequest, _ backend: any CollectedStorage) async throws -> Bool {
        var (entries, freed, hasSpace) = (0, Int64(0), true)
        for round in 0..<Self.roundsMax {
            tracker.record(layerBytes: layerBytes())
            tracker.beginScan()
            var report = try await scan(backend)
            for _ in 0..<Self.roundsMax {
                guard try await deduplicate(report, request, inodeUsage, backend) else { break }
                report = try await scan(backend)
            }
            if try await freeInodes(report, request, inodeUsage, backend) { report = try await scan(backend) }
            if round == 0, try await enforceScopeLimits(report, backend) { report = try await scan(backend) }
            // Computed before the first lease request, so every lease lasts longer than this.
            let leasedUntil = ContinuousClock.now + Self.peerLeaseTTL
            let (plan, canReclaim) = try await Self.plan(limits, report, request, backend)
            tracker.record(layerBytes: layerBytes())
            if !plan.removals.isEmpty {
                tracker.beginEviction(of: plan.free - report.freeBytes)
                currentPlan.take()?.fulfil(())
                try await backend.removeUsage(plan.removals, leasedUntil: leasedUntil) { _ in }
            }
            tracker.record(layerBytes: layerBytes())
            let free = disk()?.free ?? plan.free
            let total = plan.total(whenFree: free)
            tracker.record(total: total, free: free)
            tracker.record(plannedFree: plan.free)
            entries += plan.removals.count
            freed += max(0, free - report.freeBytes)
            // Other processes write too, so the next scan settles what this measurement cannot.
            let hardLimit = limits.hardLimit(on: report.diskBytes, share: total + free)
            hasSpace = plan.removals.isEmpty ? canReclaim : hardLimit.admits(request.bytes, total: total, free: free)
            if hasSpace || !canReclaim || plan.removals.isEmpty { break }
        }
        if entries > 0 {
            meters.update { $0.gcFreedBytes += UInt64(clamping: freed) }
            logger.notice(
                "garbage collection evicted unused cache",
                metadata: ["entries": "\(entries)", "bytesFreed": "\(freed)"])
        }
        if !hasSpace { warn() }
        return hasSpace
    }

    private func scan(_ backend: any CollectedStorage) async throws -> DiskUsageReport {
        ledger.withLock { $0.beginScan() }
        let report = try await backend.diskUsage()
        let counted = DiskLedger.Scan(report, limits, now: UnixTime.now())
        let unmeasured = DiskWrite.unmeasuredUntrustedBytes(whenFree: report.freeBytes)
        ledger.withLock { $0.record(counted, unmeasured: unmeasured) }
        if let (free, total) = inodes() {
            foreignInodes = max(0, report.records.reduce(total - free) { $0 - $1.inodes })
        }
        return withoutRunningWrites(report)
    }

    /// Deduplicates as much as the run would otherwise evict; returns whether that has freed anything.
    @concurrent private nonisolated func deduplicate(
        _ report: DiskUsageReport, _ request: SpaceRequest, _ inodes: InodeUsage?, _ backend: any CollectedStorage
    ) async throws -> Bool {
        var plan = GCPlan(report, now: UnixTime.now())
        plan.enforce(scopes, capacity: limits.capacity(on: report.diskBytes, share: plan.total + plan.free))
        let overLimit = plan.removals
        _ = try plan.enforce(limits, on: report.diskBytes, for: request.bytes, isUrgent: request.isUrgent)
        let more = inodes?.removals(from: report.records, failures: request.inodeFailures, now: UnixTime.now()) ?? []
        let bytes = max(plan.free - report.freeBytes, more.reduce(0) { $0 + $1.size })
        guard bytes > 0 else { return false }
        // A scope at its own limit does not slow down other teams.
        let (teams, isNodeFull) = (Set(overLimit.map(\.owner.team)), plan.removals.count + more.count > overLimit.count)
        let entries = report.records.filter { isNodeFull || teams.contains($0.owner.team) }
        // A failure must not prevent the eviction.
        return (try? await backend.deduplicate(entries, freeing: bytes)) == true
    }

    /// Evicts entries if too few inodes are free; returns whether there were any.
    @concurrent private nonisolated func freeInodes(
        _ report: DiskUsageReport, _ request: SpaceRequest, _ inodes: InodeUsage?, _ backend: any CollectedStorage
    ) async throws -> Bool {
        guard
            let removals = inodes?.removals(from: report.records, failures: request.inodeFailures, now: UnixTime.now()),
            !removals.isEmpty
        else { return false }
        try await backend.removeUsage(removals, leasedUntil: nil) { _ in }
        logger.notice(
            "garbage collection evicted unused cache to free inodes", metadata: ["entries": "\(removals.count)"])
        return true
    }

    /// Evicts the scopes that have expired and what exceeds a scope's disk limit; returns whether there was any.
    @concurrent private nonisolated func enforceScopeLimits(
        _ report: DiskUsageReport, _ backend: any CollectedStorage
    ) async throws -> Bool {
        guard !scopes.tables.isEmpty || report.records.contains(where: { !$0.scope.isRoot }) else { return false }
        var plan = GCPlan(report, now: UnixTime.now())
        plan.enforce(scopes, capacity: limits.capacity(on: report.diskBytes, share: plan.total + plan.free))
        guard !plan.removals.isEmpty else { return false }
        try await backend.removeUsage(plan.removals, leasedUntil: nil) { _ in }
        logger.notice(
            "garbage collection evicted cache of scopes that have expired or exceed their max-used-space",
            metadata: ["entries": "\(plan.removals.count)"])
        return true
    }

    /// Counts cache mounts that are in use at their earlier size.
    ///
    /// Like other writes of a running step, their growth reduces the free space but is not yet cache. Otherwise a step
    /// that writes without end would evict everything else to satisfy `--cache-max`.
    private func withoutRunningWrites(_ report: DiskUsageReport) -> DiskUsageReport {
        var (report, sizes) = (report, [String: Int64]())
        for (index, record) in report.records.enumerated() where record.kind == "exec.cachemount" {
            if record.isInUse { report.records[index].size = min(record.size, idleMountBytes[record.id] ?? 0) }
            sizes[record.id] = report.records[index].size
        }
        idleMountBytes = sizes
        return report
    }

    /// Runs off the actor, because planning for a large cache takes a while.
    @concurrent private static func plan(
        _ limits: DiskLimits, _ report: DiskUsageReport, _ request: SpaceRequest, _ backend: any CollectedStorage
    ) async throws -> (GCPlan, canReclaim: Bool) {
        var search = EvictionPlanner(
            report, limits, for: request.bytes, isUrgent: request.isUrgent, now: UnixTime.now())
        while true {
            switch try search.next() {
            case .confirm(let entries): search.confirmed(entries, leased: await backend.leaseAtHolders(entries))
            case .done(let plan, let hasSpace): return (plan, hasSpace)
            }
        }
    }

    // MARK: Messages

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

    /// Describes what uses the disk, and what the operator can do when nothing more can be evicted.
    package var diskUsageSummary: String {
        guard let (free, total) = disk() else { return "the disk of \(path) cannot be measured" }
        func megabytes(_ bytes: Int64) -> String { "\(max(0, bytes) / 1_000_000) MB" }
        let own = tracker.total(whenFree: free) ?? 0
        let files = inodes().map { " and \($0.free) of its \($0.total) inodes" } ?? ""
        return """
            \(megabytes(free)) of the \(megabytes(total)) of the disk of \(path)\(files) are free, \(megabytes(own)) are \
            the node's cache, in use or reserved, and \(megabytes(total - free - own)) belong to other programs; free space there, raise \
            --cache-max if it is set, or give the node a larger disk with --root
            """
    }

    private static let origin = ContinuousClock.now
    /// The monotonic time in nanoseconds.
    private static var now: Int64 { (ContinuousClock.now - origin).nanoseconds }
}
