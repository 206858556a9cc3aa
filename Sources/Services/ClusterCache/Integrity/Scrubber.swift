internal import CacheRecords
internal import Cluster
internal import ContentStore
internal import Dispatch
internal import Logging
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks

/// Verifies all layers and blobs of a node in the background, on one thread and at a limited rate.
package struct Scrubber: NodeComponent {
    /// The minimum number of bytes that a blob counts toward the rate limit, for the cost of opening it.
    private static let blobBytesMin: Int64 = 16 << 10

    private let integrity: StoreIntegrity
    private let bytesPerSecond: Int64
    private let schedule: ScrubSchedule

    /// Creates a scrubber that verifies each item once per `interval`; with a rate of 0 it verifies nothing.
    package init(_ integrity: StoreIntegrity, bytesPerSecond: Int64, interval: Duration) {
        self.integrity = integrity
        self.bytesPerSecond = bytesPerSecond
        schedule = ScrubSchedule(intervalSeconds: max(1, interval.components.seconds))
    }

    /// Finishes revocations that a crash or `store verify --repair` left, then scrubs until the task is cancelled.
    package func run() async {
        try? await integrity.repair([])
        var hasBacklog = false
        while !Task.isCancelled {
            do {
                if !hasBacklog { try await Task.sleep(for: .seconds(schedule.readIntervalSeconds)) }
                hasBacklog = try await scrub()
            } catch {
                hasBacklog = false
                guard !Task.isCancelled else { return }
                integrity.logger.warning("scrub failed", metadata: ["error": "\(error)"])
            }
        }
    }

    /// Verifies due items until it is time to plan again; returns whether items remain.
    private func scrub() async throws -> Bool {
        let items = try await BlockingThread.run { try self.items() }
        guard bytesPerSecond > 0 else { return false }
        let deadline = ContinuousClock.now + .seconds(schedule.readIntervalSeconds)
        for item in schedule.due(items, at: UnixTime.seconds) {
            guard ContinuousClock.now < deadline else { return true }
            do { try await verify(item) } catch {
                try Task.checkCancellation()
                integrity.logger.warning(
                    "the scrub cannot verify an item", metadata: ["digest": "\(item.digest)", "error": "\(error)"])
            }
        }
        return false
    }

    /// Lists the store, and deletes the log's entries for data that is gone.
    private func items() throws -> [ScrubSchedule.Item] {
        // Read the log first, so that entries for data stored in the meantime are not deleted.
        let (times, read) = (try integrity.log.verificationTimes(), Set(try integrity.log.layersWithReaders()))
        var items: [ScrubSchedule.Item] = []
        for layer in try integrity.snapshots.list() {
            guard let time = times[layer] ?? integrity.snapshots.created(layer) else { continue }
            items.append(.init(digest: layer, isLayer: true, verified: time, hasReaders: read.contains(layer)))
        }
        for blob in try integrity.blobs.list() {
            guard let time = times[blob] ?? integrity.blobs.facts(of: blob).map({ $0.written / 1_000_000_000 })
            else { continue }
            items.append(.init(digest: blob, isLayer: false, verified: time))
        }
        let gone = read.union(times.keys).subtracting(items.map(\.digest))
        try integrity.log.forget(Array(gone))
        return items
    }

    private func verify(_ item: ScrubSchedule.Item) async throws {
        let cancelled = DispatchSemaphore(value: 0)
        let pause: @Sendable (Int64) throws -> Void = { bytes in
            integrity.corruption.state.withLock { $0.scrubbedBytes += UInt64(bytes) }
            guard cancelled.wait(timeout: .now() + Double(bytes) / Double(bytesPerSecond)) == .timedOut else {
                throw CancellationError()
            }
        }
        let isGood = try await withTaskCancellationHandler {
            try await BlockingThread.run {
                item.isLayer
                    ? try integrity.findDamage(in: [item.digest], pause: pause).isEmpty
                    : try isIntact(blob: item.digest, pause: pause)
            }
        } onCancel: {
            cancelled.signal()
        }
        guard !isGood else { return }
        if item.isLayer {
            try await integrity.repair([item.digest])
        } else {
            _ = try await integrity.blobs.hasIntact(item.digest)
        }
    }

    private func isIntact(blob: Digest, pause: (Int64) throws -> Void) throws -> Bool {
        var hasher = DigestHasher()
        var isCancelled = false
        let size = try? integrity.blobs.readerForScrub(of: blob).scan { bytes in
            hasher.update(bytes)
            isCancelled = (try? pause(max(Self.blobBytesMin, Int64(bytes.count)))) == nil
            return !isCancelled
        }
        guard !isCancelled else { throw CancellationError() }
        guard size != nil, hasher.finish() == blob else { return false }
        integrity.recordVerified([blob], lastRead: 0)
        return true
    }
}

/// Decides which layers and blobs the scrub verifies next; it has no I/O and no clock.
struct ScrubSchedule {
    /// A layer or a blob.
    struct Item: Hashable, Sendable {
        var digest: Digest
        var isLayer: Bool
        /// The time when it was stored or last verified, in Unix seconds.
        var verified: Int64
        /// Whether steps have read it since then.
        var hasReaders = false
    }

    /// Bounds how long results built on a corrupt layer stay in use, at the cost of reading hot layers that often.
    private static let readIntervalSecondsMax: Int64 = 300

    /// Seconds between two verifications of the same item; at least 1.
    let intervalSeconds: Int64

    /// The interval for layers that steps have read.
    var readIntervalSeconds: Int64 { min(intervalSeconds, Self.readIntervalSecondsMax) }

    /// Returns the items that are due at `now`, the most overdue relative to their interval first, so that none
    /// starves.
    func due(_ items: [Item], at now: Int64) -> [Item] {
        items.map { item in
            // A time in the future comes from a clock that was set back, and must not postpone the check.
            let age = abs(Double(now) - Double(item.verified))
            return (item: item, lateness: age / Double(item.hasReaders ? readIntervalSeconds : intervalSeconds))
        }.filter { $0.lateness >= 1 }
            .sorted { ($0.lateness, $1.item.digest) > ($1.lateness, $0.item.digest) }.map(\.item)
    }
}
