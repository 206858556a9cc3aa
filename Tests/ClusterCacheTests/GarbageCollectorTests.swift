import Cluster
import ClusterModel
import Files
import GarbageCollection
import Glibc
import Interfaces
import Logging
import OCI
import Snapshots
import Synchronization
import Tasks
import Testing
import Worker

@testable import ClusterCache

/// Garbage collection on a disk of 1,000 MB.
@Suite(.timeLimit(.minutes(1)))
final class GarbageCollectorTests: Sendable {
    private static let megabyte: Int64 = 1_000_000

    private let jobs = TaskRegistry()

    deinit { Task { [jobs] in await jobs.stop() } }

    private final class Disk: CollectedStorage {
        let entries: Mutex<[CacheUsage]>
        let reports = Mutex(0)
        /// The bytes of running steps, which are no entries yet.
        let written = Mutex<Int64>(0)
        private let beforeRemoval = Mutex<(@Sendable () async -> Void)?>(nil)

        /// Creates entries of 300 MB, the least recently used first.
        init(inUse: [Bool]) {
            entries = Mutex(
                inUse.enumerated().map { index, isInUse in
                    var usage = CacheUsage(
                        id: "\(index)", kind: "regular", size: 300 * GarbageCollectorTests.megabyte, created: 0)
                    usage.lastUsed = Int64(index)
                    usage.isInUse = isInUse
                    return usage
                })
        }

        var names: [String] { entries.withLock { $0.map(\.id) } }
        var free: Int64 {
            let left = 1_000 * GarbageCollectorTests.megabyte - written.withLock(\.self)
            return entries.withLock { $0.reduce(left) { $0 - $1.size } }
        }

        func collector(
            in jobs: TaskRegistry, appliesPolicies: Bool = false, removing: @escaping @Sendable () async -> Void = {}
        ) -> GarbageCollector {
            var limits = DiskLimits()
            limits.collects = appliesPolicies
            let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
            let collector = GarbageCollector(
                limits, at: "/root", logger: logger, layerBytes: { 0 },
                disk: { (self.free, 1_000 * GarbageCollectorTests.megabyte) })
            beforeRemoval.withLock { $0 = removing }
            jobs.start { await collector.performRuns(on: self) }
            return collector
        }

        func diskUsage() -> DiskUsageReport {
            reports.withLock { $0 += 1 }
            return DiskUsageReport(
                records: entries.withLock(\.self), freeBytes: free, diskBytes: 1_000 * GarbageCollectorTests.megabyte)
        }

        func deduplicate(_ entries: [CacheUsage], freeing bytes: Int64) -> Bool { false }

        func leaseAtHolders(_ entries: [CacheUsage]) -> Set<String> { Set(entries.map(\.id)) }

        func removeUsage(
            _ records: [CacheUsage], leasedUntil: ContinuousClock.Instant?,
            removed: @escaping @Sendable (CacheUsage) async throws -> Void
        ) async {
            let removing = beforeRemoval.withLock { $0 }
            await removing?()
            entries.withLock { entries in entries.removeAll { records.contains($0) } }
        }
    }

    @Test func `GC frees at most a step's disk limit for it, and exceeding that limit is not a full disk`() async {
        let disk = Disk(inUse: [false, false, false])
        let collector = disk.collector(in: jobs)
        // The first scan, which evicts the oldest result.
        await collector.reclaimSpace(for: 100 * Self.megabyte)
        // The space can be free before the run has recorded the size of the cache.
        await collector.scan(for: [:])
        #expect(await collector.stepLimit == StepDiskLimit(bytes: 300 * Self.megabyte))
        let exceeded = OperationError.limitExceeded(.disk(StepDiskLimit(bytes: 1)), arguments: [], code: nil)
        #expect(await !collector.isOutOfSpace(exceeded))
        _ = try? await collector.retryingOnDiskFull({ _ in }) { () throws -> Void in
            throw OperationError.diskFull(arguments: [], code: 1, path: "/root", bytesFree: 0)
        }
        #expect(disk.names == ["1", "2"])
    }

    @Test func `the files of a stopped pull request count as borrowed until they are deleted`() async throws {
        let disk = Disk(inUse: [])
        let collector = disk.collector(in: jobs, appliesPolicies: true)
        await collector.reclaimSpace(for: 1_000 * Self.megabyte)
        let limit = await collector.stepLimit
        let account = collector.account(of: try #require(CacheScope("shop/main/pr-1")))
        let write = DiskWrite(chargedTo: account)
        var ledger: DiskLedger { collector.ledger.withLock(\.self) }
        for megabytes: Int64 in [600, 500] {
            disk.written.withLock { $0 = megabytes * Self.megabyte }
            try write.measure(megabytes * Self.megabyte)
            #expect(ledger.untrustedBytes == megabytes * Self.megabyte)
        }
        collector.ledger.withLock { $0.recall(at: 0) }
        #expect(throws: DiskShareError.self) { try write.measure(500 * Self.megabyte) }
        #expect(ledger.hasLoans)
        #expect(await collector.stepLimit == limit)
        write.end()
        #expect(!ledger.hasLoans && ledger.untrustedBytes == 0)
    }

    @Test func `space is freed before work starts by evicting only the least recently used entries`() async {
        let disk = Disk(inUse: [false, true, false])
        let collector = disk.collector(in: jobs)
        await collector.reclaimSpace()
        #expect(disk.names == ["0", "1", "2"] && disk.reports.withLock(\.self) == 0)
        await collector.reclaimSpace(for: 200 * Self.megabyte)
        #expect(disk.names == ["1", "2"])
        await collector.reclaimSpace(for: 200 * Self.megabyte)
        #expect(disk.reports.withLock(\.self) == 1)
    }

    @Test func `work that nears the hard limit starts an eviction and does not wait for it`() async {
        let (gate, opening) = AsyncStream.makeStream(of: Void.self)
        let (started, starting) = AsyncStream.makeStream(of: Void.self)
        let disk = Disk(inUse: [false, true, true])
        let collector = disk.collector(in: jobs, appliesPolicies: true) {
            guard disk.names.contains("3") else { return }
            starting.finish()
            for await _ in gate {}
        }
        await collector.reclaimSpace(for: 100 * Self.megabyte)
        // This leaves 150 MB: less than the target of 200 MB, and more than the hard limit of 100 MB.
        let entry = CacheUsage(id: "3", kind: "regular", size: 250 * Self.megabyte, created: 0)
        disk.entries.withLock { $0.append(entry) }
        await collector.reclaimSpace()
        for await _ in started {}
        #expect(disk.names == ["1", "2", "3"] && disk.reports.withLock(\.self) == 2)
        opening.finish()
        // This request does not fit, so it waits for the run.
        await collector.reclaimSpace(for: 200 * Self.megabyte)
        #expect(disk.names == ["1", "2"])
    }

    @Test func `work that is slightly over the hard limit starts while entries are evicted`() async {
        let (gate, opening) = AsyncStream.makeStream(of: Void.self)
        let disk = Disk(inUse: [false, true, true])
        let collector = disk.collector(in: jobs) { for await _ in gate {} }
        // The free space equals the hard limit of 100 MB.
        await collector.reclaimSpace(for: 30 * Self.megabyte)
        #expect(await !collector.needsSpace(for: 30 * Self.megabyte))
        #expect(await collector.reclaimSpace(forReplicaOf: 30 * Self.megabyte))
        #expect(await collector.needsSpace(for: 60 * Self.megabyte))
        #expect(disk.names == ["0", "1", "2"])
        opening.finish()
        await collector.reclaimSpace(for: 60 * Self.megabyte)
        #expect(disk.names == ["1", "2"])
    }

    /// Fails the first `failures` attempts with a full disk; returns the number of attempts and whether the last
    /// succeeded.
    private func attempts(failures: Int, on disk: Disk) async -> (count: Int, isDone: Bool) {
        let collector = disk.collector(in: jobs)
        var count = 0
        let isDone: Void? = try? await collector.retryingOnDiskFull({ _ in }) {
            count += 1
            if count <= failures { throw SnapshotError.diskFull(path: "/root") }
        }
        return (count, isDone != nil)
    }

    @Test func `work that fills the disk is retried after an eviction, but not if nothing can be evicted`() async {
        let disk = Disk(inUse: [false, true, false])
        #expect(await attempts(failures: 0, on: disk) == (1, true))
        #expect(disk.names == ["0", "1", "2"])
        // 100 MB were free, so the retry requests four times as much.
        #expect(await attempts(failures: 1, on: disk) == (2, true))
        #expect(disk.names == ["1"])
        let used = Disk(inUse: [true, true, true])
        #expect(await attempts(failures: 3, on: used) == (1, false))
    }

    @Test func `a step that saw a full disk is retried if others have freed the space`() async throws {
        let disk = Disk(inUse: [true])
        let collector = disk.collector(in: jobs)
        var count = 0
        try await collector.retryingOnDiskFull({ _ in }) {
            count += 1
            if count == 1 { throw OperationError.diskFull(arguments: [], code: nil, path: "/root", bytesFree: 0) }
        }
        #expect(count == 2)
    }

    @Test func `an out-of-space error says what uses the disk`() async {
        let disk = Disk(inUse: [true, true])
        let collector = disk.collector(in: jobs)
        await collector.reclaimSpace(for: 900 * Self.megabyte)
        let text = await collector.diskUsageSummary
        for part in ["400 MB of the 1000 MB of the disk of /root are free", "600 MB are the node's cache", "--root"] {
            #expect(text.contains(part), "\(text)")
        }
        #expect(await collector.isOutOfSpace(SystemError("write", "/a", code: ENOSPC)))
        #expect(await !collector.isOutOfSpace(SystemError("write", "/a", code: EIO)))
    }

    @Test func `entries in use are kept, and the disk is not scanned again immediately`() async {
        let disk = Disk(inUse: [true, true, true])
        let collector = disk.collector(in: jobs)
        for _ in 0..<3 { await collector.reclaimSpace(for: 200 * Self.megabyte) }
        #expect(disk.names.count == 3 && disk.reports.withLock(\.self) == 1)
    }

    @Test func `a cancelled caller stops waiting for space`() async {
        let (gate, opening) = AsyncStream.makeStream(of: Void.self)
        let (started, starting) = AsyncStream.makeStream(of: Void.self)
        let disk = Disk(inUse: [false, false, false])
        let collector = disk.collector(in: jobs) {
            starting.finish()
            for await _ in gate {}
        }
        let work = Task { await collector.reclaimSpace(for: 200 * Self.megabyte) }
        for await _ in started {}
        work.cancel()
        await work.value
        #expect(disk.names.count == 3)
        opening.finish()
    }

    @Test func `work does not wait for space once the collector has stopped`() async {
        let disk = Disk(inUse: [false, false, false])
        let collector = disk.collector(in: jobs)
        await jobs.stop()
        let began = ContinuousClock.now
        await collector.reclaimSpace(for: 200 * Self.megabyte)
        #expect(began.duration(to: .now) < .seconds(20))
        #expect(disk.names.count == 3)
    }
}
