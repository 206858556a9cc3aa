package import Authorization
package import Cluster
package import ClusterCache
package import ClusterModel
internal import Logging
internal import Synchronization
internal import Tasks

/// Keeps a node's view of the cache bucket current, and uploads and collects garbage in the background.
package final class BucketService: NodeComponent {
    /// The most time that a starting node waits for an index whose listing has arrived.
    private static let startTimeout = Duration.seconds(30)
    private static let uploadInterval = Duration.seconds(5)

    let client: BucketClient
    let uploader: BucketUploader
    let collector: BucketCollector
    let cluster: any ClusterMembership
    let jobs: TaskRegistry
    /// The time after which a drain turns to the peers.
    let shareOfDrain: Duration
    let isFlushed = Atomic(false)
    let hasRun = Atomic(false)
    let hasBegunDrain = Atomic(false)

    /// The `sources` make their offers in this order.
    package init(
        _ client: BucketClient, sources: [any BucketSource], scopes: LiveSetting<ScopePolicies>, stores: NodeStores,
        integrity: StoreIntegrity, cluster: any ClusterMembership, drainTimeout: Duration, jobs: TaskRegistry
    ) {
        shareOfDrain = drainTimeout > .zero ? drainTimeout / 2 : client.settings.exitTimeout
        self.client = client
        self.cluster = cluster
        self.jobs = jobs
        uploader = BucketUploader(client, sources: sources, stores: stores, integrity: integrity)
        collector = BucketCollector(client: client, sources: sources, scopes: scopes)
    }

    /// Reads the index, so that the first client finds the cache warm and is refused if it is revoked.
    package func start() async {
        let read = SingleFlight<NoKey, Void>(jobs: jobs).start { try await self.refresh() }
        try? await client.reporting(to: \.readFailure) {
            for (limit, promise) in [(BucketClient.waitMax, client.index.hasResponded), (Self.startTimeout, read)] {
                try await withTimeout(limit, orThrow: BucketError.slow(limit)) { try await promise.value }
            }
        }
    }

    private func refresh() async throws {
        try await client.refresh()
        let index = client.index.current
        if let name = index.damaged.first ?? index.damagedTables.first {
            client.state.withLock { $0.damage = (.damaged(IndexStore.prefix + name.description), .now) }
        }
    }

    package func run() async {
        hasRun.store(true, ordering: .relaxed)
        let interval = min(client.settings.syncInterval, client.settings.stalenessMax / 2)
        async let uploads: Void = client.isReadOnly ? () : uploadPeriodically(retryingAfter: interval)
        // The jitter keeps nodes that start together from storing the same removals.
        while (try? await Task.sleep(for: interval * Double.random(in: 0.8...1))) != nil {
            if (try? await refresh()) != nil { try? await storeRemovals() }
        }
        await uploads
    }

    func storeRemovals() async throws {
        guard !client.isReadOnly, client.index.hasUnstoredRemovals else { return }
        try await client.reporting(to: \.writeFailure) { try await client.index.storeRemovals() }
    }

    private func uploadPeriodically(retryingAfter interval: Duration) async {
        var delay = min(Self.uploadInterval, interval)
        while (try? await Task.sleep(for: delay)) != nil {
            delay = interval
            // First, because it may be what frees a full bucket.
            let hasCollected = client.isUsable ? (try? await collector.runIfDue()) != nil : false
            do {
                try await uploader.upload(onlyCounts: !client.isUsable)
                guard hasCollected else { continue }
                delay = min(Self.uploadInterval, interval)
                if !client.index.hasUnstoredRemovals { client.state.withLock { $0.writeFailure = nil } }
            } catch {
                if !(error is BucketError || Task.isCancelled) {
                    client.logger.warning("cannot upload to the cache bucket: \(error)")
                }
            }
        }
    }
}
