internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer

/// Finds an earlier checkout of the repository that one sync receives, for a client that lists its files' digests.
///
/// Every file of a fresh checkout has a new time, so a cached directory saves nothing. A digest does not prove that
/// the client has the content, so only checkouts of the build's own scope are used.
final class CheckoutSearch: Sendable {
    /// A smaller transfer is not worth a search.
    private static let transferBytesMin: Int64 = 1 << 20
    /// The number of bytes that cost about as much as the transfer of one empty file.
    private static let fileCostBytes: Int64 = 4 << 10
    /// A peer's checkout is pulled only if it is at most this many times as large as the files that it may supply.
    private static let pullFactorMax: Int64 = 2

    /// The cached directory that the sync updates.
    struct Cache {
        let owner: LocalSources
        let name: String
        /// The layer that shares its files; nil for a new directory.
        let baseline: LayerManifest?
        let kept: KeptFiles
    }

    private struct State {
        var name: Digest?
        var recycled: RecycledLayer?
        /// Released when the next search for this repository may start.
        var lock: KeyedLock<Digest>.Ticket?
    }

    private let request: DirectoryRequest
    private let scope: CacheScope
    private let cluster: LocalSources.Cluster
    private let snapshots: SnapshotStore
    private let cache: Cache
    private let held: LayerPins
    private let state = Mutex(State())

    init(
        for request: DirectoryRequest, scope: CacheScope, cluster: LocalSources.Cluster, snapshots: SnapshotStore,
        cache: Cache
    ) {
        self.cache = cache
        self.request = request
        self.scope = scope
        self.cluster = cluster
        self.snapshots = snapshots
        held = LayerPins(snapshots)
    }

    /// Returns a checkout that may have some of the files, and pins it until `release`.
    ///
    /// If no build needs an earlier version any more, its layer is recycled, so that its files need not be copied.
    func find(_ wanted: [ListedFile]) async -> EarlierCheckout? {
        let files = wanted.filter { $0.digest != nil }
        let cost = files.reduce(0) { $0 + min($1.size, Self.transferBytesMin) + Self.fileCostBytes }
        // The MinHash of the paths: two commits agree in it with a probability of shared paths / all paths.
        guard cost >= Self.transferBytesMin,
            let repository = (files.map { Array($0.path.utf8) } + cache.kept.paths).map({ Digest.of($0) }).min()
        else { return nil }
        // Builds that select different parts of a repository must not replace each other's checkouts.
        let patterns = [request.includePatterns, request.excludePatterns, request.followPaths]
        let parts = ["checkout", repository.hex] + patterns.map { $0.joined(separator: "\n") }
        let name = scope.storageKey(LocalSources.digest(parts))
        state.withLock { $0.name = name }
        let own = cache.baseline.flatMap { Self.isReplaced($0, by: files) ? $0.id : nil }
        let lock = await cache.owner.lockCheckout(name)
        defer { state.withLock { if $0.recycled == nil { lock.release() } else { $0.lock = lock } } }
        let bytes = files.reduce(0) { $0 + min($1.size, ContextReplicator.replicaBytesMax) }
        let pullBytesMax = cluster.usesReplicas && own == nil ? bytes * Self.pullFactorMax : nil
        let latest = await cluster.replicator.checkout(name, pullBytesMax: pullBytesMax, held: held)
        guard let source = latest ?? own else { return nil }
        if own != nil || (try? Self.isReplaced(snapshots.manifest(of: source), by: files)) == true {
            held.release()
            let recycled = await cache.owner.recycle(own ?? source, for: cache.name, evictsDirectories: own == nil)
            state.withLock { $0.recycled = recycled }
        }
        return EarlierCheckout(
            path: held.hold([source]) ? snapshots.contentPath(of: source) : nil,
            recycledPath: state.withLock { $0.recycled?.contentPath })
    }

    /// Whether a layer can be recycled, and at least half of its files are among `files`.
    private static func isReplaced(_ layer: LayerManifest, by files: [ListedFile]) -> Bool {
        let equal = files.count { file in
            guard case .file(file.size, let content) = layer.entry(at: Array(file.path.utf8))?.kind else {
                return false
            }
            return content.digest == file.digest
        }
        return layer.isRecyclable && equal > 0 && 2 * equal >= layer.entries.count { !$0.isDirectory }
    }

    /// Returns the layer that the search has recycled, once.
    func takeRecycled() -> RecycledLayer? { state.withLock { $0.recycled.take() } }

    /// Offers the result of the sync to later searches, if it is a checkout.
    func record(_ layer: LayerDescriptor) {
        if let name = state.withLock({ $0.name }) { cluster.replicator.keep(layer, of: name) }
    }

    func release() {
        held.release()
        state.withLock { $0.lock.take() }?.release()
    }
}
