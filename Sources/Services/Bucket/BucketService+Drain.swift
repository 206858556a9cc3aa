package import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Logging
internal import Synchronization
internal import Tasks

/// The last uploads of a node that drains or stops.
extension BucketService: DrainReplicator {
    /// The delay between the rounds of a drain that waits for a step or for another node's upload.
    private static let retryDelay = Duration.milliseconds(250)
    /// The failed requests after which the last upload of a node gives up.
    private static let failuresMax = 3
    /// The bytes of items that a garbage collection handles in a second, at least.
    private static let collectedBytesPerSecond: Int64 = 4 << 20

    /// Uploads until nothing is left.
    private func flush(isDrain: Bool) async throws {
        // A bucket that was away gets one short chance.
        if !client.isUsable {
            try await BucketClient.wait(BucketClient.waitMax, in: jobs) { [client] in try await client.refresh() }
        }
        var failures = 0
        while true {
            do {
                try await client.refresh()
                try await storeRemovals()
                if try await uploader.upload(isDrain: isDrain) { return }
            } catch let error as BucketError where error.condition == .unreachable && failures + 1 < Self.failuresMax {
                failures += 1
            }
            try await Task.sleep(for: Self.retryDelay)
        }
    }

    /// Uploads what is left when a node stops without a drain, within `cache-bucket.exit-timeout`.
    package func finish() async {
        guard hasRun.load(ordering: .relaxed), !(cluster.isDraining && hasBegunDrain.load(ordering: .relaxed)) else {
            return
        }
        // A short-lived node is never asked for its status.
        for problem in problems where [.damaged, .removalsLost].contains(problem.condition) {
            client.logger.error("\(problem)")
        }
        let limit = client.settings.exitTimeout
        let collectedMax = min(limit.components.seconds, 1 << 30) * Self.collectedBytesPerSecond
        do {
            if client.isReadOnly, let failure = client.state.withLock(\.readFailure) { throw failure }
            guard !client.isReadOnly, limit > .zero else { return }
            let late = BucketError(
                .unreachable, "the upload took more than \(limit.components.seconds) s",
                remedy: "raise --cache-bucket-exit-timeout")
            try await withTimeout(limit, orThrow: late) { [self] in
                try await flush(isDrain: false)
                // A bucket may have no other nodes than short-lived ones.
                try? await collector.runIfDue(bytesMax: collectedMax)
            }
            let index = client.index.current
            if index.totals.itemBytes > collectedMax, index.needsCollection(client.settings, at: UnixTime.seconds) {
                client.logger.error(
                    "the cache bucket is due for a garbage collection that takes longer than this node may wait; keep a node running, or raise --cache-bucket-exit-timeout in one job"
                )
            }
        } catch {
            client.logger.error(
                "\(client.isReadOnly ? "the cache bucket was not used" : "the cache bucket may lack this node's results"): \(error)"
            )
        }
    }

    package func drainReplicator() -> (any DrainReplicator)? {
        hasBegunDrain.store(true, ordering: .relaxed)
        client.state.withLock { $0.hasDrained = false }
        isFlushed.store(false, ordering: .relaxed)
        return client.isReadOnly ? nil : self
    }

    package func replicateForDrain() async {
        let flushed = try? await firstToEnd {
            try await self.flush(isDrain: true)
            return true
        } or: { [self] in
            try await Task.sleep(for: shareOfDrain)
            while cluster.peersInService.isEmpty { try await Task.sleep(for: Self.retryDelay) }
            return false
        }
        let needsPeers = uploader.wasPartial.load(ordering: .relaxed) && !cluster.peersInService.isEmpty
        isFlushed.store(flushed == true, ordering: .relaxed)
        client.state.withLock { $0.hasDrained = flushed == true && !needsPeers }
        guard flushed == true else { return }
        guard !cluster.livePeers.isEmpty else { return _ = try? await collector.runIfDue() }
        let number = max(UInt64(UnixTime.now()), (client.drains.table[true]?.number ?? 0) + 1)
        _ = try? await withTimeout(BucketClient.waitMax) { [client] in
            try await client.drains.publish([DrainNotice(number: number)])
        }
    }

    package var remainder: DrainRemainder {
        guard !isFlushed.load(ordering: .relaxed) else {
            let isPartial = uploader.wasPartial.load(ordering: .relaxed)
            return DrainRemainder(
                0, "", summary: "the bucket has " + (isPartial ? "the results that it can keep" : "its results"))
        }
        // The other replicators say whether the peers have everything.
        return DrainRemainder(
            cluster.peersInService.isEmpty ? max(1, uploader.backlog.load(ordering: .relaxed)) : 0, "upload",
            lastError: client.state.withLock { $0.readFailure ?? $0.writeFailure }?.description,
            summary: "its upload to the bucket is incomplete")
    }
}
