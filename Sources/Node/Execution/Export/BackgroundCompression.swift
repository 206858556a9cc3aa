internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Exporters
internal import ImageSource
internal import Snapshots
internal import Synchronization
internal import Tasks

/// The image export that a build has requested, as far as it determines the blobs of its layers.
package struct ExpectedExport: Sendable {
    let attributes: [String: String]
    /// Whether the node that has the layers will export them, and not the coordinator.
    let runsAtHolder: Bool

    package init(attributes: [String: String], runsAtHolder: Bool) {
        self.attributes = attributes.filter { LayerPacker.attributes.contains($0.key) }
        self.runsAtHolder = runsAtHolder
    }
}

/// Compresses the layers of finished steps while later steps run, so that the export finds their blobs.
///
/// Nothing is uploaded. The export compresses whatever is still queued, was skipped or has failed.
final class BackgroundCompression: Sendable {
    /// A smaller layer is compressed in a few milliseconds.
    private static let bytesMin: Int64 = 1 << 20
    private static let queuedMax = 64

    private let loader: ImageLoader
    private let fetcher: LayerFetcher
    private let disk: GarbageCollector
    private let jobs: TaskRegistry
    /// One layer keeps all CPUs busy.
    private let turn = KeyedLock<NoKey>()
    private let queued = Atomic(0)

    init(loader: ImageLoader, fetcher: LayerFetcher, disk: GarbageCollector, jobs: TaskRegistry) {
        self.loader = loader
        self.fetcher = fetcher
        self.disk = disk
        self.jobs = jobs
    }

    func add(_ layer: LayerDescriptor, for export: ExpectedExport, in scope: CacheScope) {
        guard layer.blob == nil, layer.bytes >= Self.bytesMin, queued.load(ordering: .relaxed) < Self.queuedMax else {
            return
        }
        queued.add(1, ordering: .relaxed)
        jobs.start { [self] in
            defer { queued.subtract(1, ordering: .relaxed) }
            try? await turn.withLock {
                // The build may fail, so nothing is evicted for the blob. Holes have no size here, but take time.
                guard await !disk.needsSpace(for: layer.bytes),
                    try !loader.snapshots.isMostlyHoles(layer.id)
                else { return }
                try await fetcher.charging(scope) {
                    try await LayerPacker.packAhead(layer.id, attributes: export.attributes, loader: loader)
                }
            }
        }
    }
}
