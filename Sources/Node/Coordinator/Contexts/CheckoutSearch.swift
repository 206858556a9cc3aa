internal import ClusterCache
internal import ClusterModel
internal import Files
internal import GitSource
internal import Glibc
internal import Interfaces
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer

/// Finds an earlier checkout of the repository that one sync receives, by way of the client's `.git/index`.
///
/// Every file of a fresh checkout has a new time, so a cached directory saves nothing. A blob id does not prove that
/// the client has the content, so only checkouts of the build's own scope are used.
final class CheckoutSearch: Sendable {
    /// A smaller transfer is not worth the index and its round trips.
    private static let transferBytesMin: Int64 = 1 << 20
    /// The number of bytes that cost about as much as the transfer of one empty file.
    private static let fileCostBytes: Int64 = 4 << 10
    /// A peer's checkout is pulled only if it is at most this many times as large as the files that it may supply.
    private static let pullFactorMax: Int64 = 2
    private static let indexPath = ".git/index"
    /// The client sends all files of a repository with more `.gitattributes` files than this.
    private static let attributesFilesMax = 1_000

    /// The cached directory that the sync updates.
    struct Cache {
        let owner: LocalSources
        let name: String
        /// The layer that shares its files; nil for a new directory.
        let baseline: LayerManifest?
    }

    private struct State {
        var name: Digest?
        var indexBytes: Int64 = 0
        var recycled: RecycledLayer?
        /// Fulfilled when the next search for this repository may start.
        var lock: Promise<Void>?
    }

    private let request: DirectoryRequest
    private let session: any ClientSession
    private let scope: CacheScope
    private let checkouts: LocalSources.Checkouts
    private let snapshots: SnapshotStore
    private let scratch: String
    private let cache: Cache
    private let held: LayerPins
    private let state = Mutex(State())

    /// Creates a search that receives the index in `scratch`, an unused path outside every context.
    init(
        for request: DirectoryRequest, session: any ClientSession, scope: CacheScope,
        checkouts: LocalSources.Checkouts, snapshots: SnapshotStore, scratch: String, cache: Cache
    ) {
        self.cache = cache
        self.request = request
        self.session = session
        self.scope = scope
        self.checkouts = checkouts
        self.snapshots = snapshots
        self.scratch = scratch
        held = LayerPins(snapshots)
    }

    /// The bytes that the client has sent for the search.
    var indexBytes: Int64 { state.withLock { $0.indexBytes } }

    /// Returns a checkout that may have some of the files, and pins it until `release`.
    ///
    /// If no build needs an earlier version any more, its layer is recycled, so that its files need not be copied.
    func find(_ files: [ListedFile]) async -> EarlierCheckout? {
        let cost = files.reduce(0) { $0 + min($1.size, Self.transferBytesMin) + Self.fileCostBytes }
        guard cost >= Self.transferBytesMin, let index = try? await readIndex(), let repository = index.repository
        else { return nil }
        // Builds that select different parts of a repository must not replace each other's checkouts.
        let patterns = [request.includePatterns, request.excludePatterns, request.followPaths]
        let parts = ["checkout", repository.hex] + patterns.map { $0.joined(separator: "\n") }
        let name = scope.storageKey(LocalSources.digest(parts))
        state.withLock { $0.name = name }
        let blobs = files.map { index.blob(of: $0) }
        guard blobs.contains(where: { $0 != nil }) else { return nil }
        let known = zip(files, blobs).compactMap { $1 == nil ? nil : $0 }
        async let conversions = try? readConversions(of: files, index)
        let own = cache.baseline.flatMap { Self.isReplaced($0, by: known) ? $0.id : nil }
        let lock = await cache.owner.lockCheckout(name)
        defer { state.withLock { if $0.recycled == nil { lock.fulfil(()) } else { $0.lock = lock } } }
        let pullBytesMax =
            checkouts.asksPeers && own == nil ? known.reduce(0) { $0 + $1.size } * Self.pullFactorMax : nil
        let latest = await checkouts.replicator.checkout(name, in: scope, pullBytesMax: pullBytesMax, held: held)
        guard let isConverted = await conversions, let source = latest ?? own else { return nil }
        if own != nil || (try? Self.isReplaced(snapshots.manifest(of: source), by: known)) == true {
            held.release()
            let recycled = await cache.owner.recycle(own ?? source, for: cache.name, evictsDirectories: own == nil)
            state.withLock { $0.recycled = recycled }
        }
        return EarlierCheckout(
            path: held.hold([source]) ? snapshots.contentPath(of: source) : nil,
            recycledPath: state.withLock { $0.recycled?.contentPath },
            blobs: zip(blobs, isConverted).map { $1 ? nil : $0 })
    }

    /// Whether a layer can be recycled, and at least half of its files seem to be among `files`.
    private static func isReplaced(_ layer: LayerManifest, by files: [ListedFile]) -> Bool {
        let equal = files.count { file in
            if case .file(file.size, _) = layer.entry(at: Array(file.path.utf8))?.kind { true } else { false }
        }
        return layer.isRecyclable && equal > 0 && 2 * equal >= layer.entries.count { !$0.isDirectory }
    }

    /// Returns the layer that the search has recycled, once.
    func takeRecycled() -> RecycledLayer? { state.withLock { $0.recycled.take() } }

    /// Offers the result of the sync to later searches, if it is a checkout.
    func record(_ layer: LayerDescriptor) {
        if let name = state.withLock({ $0.name }) { checkouts.replicator.keep(layer, of: name) }
    }

    func release() {
        held.release()
        state.withLock { $0.lock.take() }?.fulfil(())
    }

    private func readIndex() async throws -> GitIndex? {
        try await receive([Self.indexPath]) { root in
            guard let file = try root.openRegularFile(beneath: Array(Self.indexPath.utf8), shown: Self.indexPath),
                let time = file.status?.st_mtim,
                let bytes = try file.readAll(bytesMax: GitIndex.bytesMax, name: Self.indexPath)
            else { return nil }
            return GitIndex(bytes, written: Int64(time.tv_sec) &* 1_000_000_000 &+ Int64(time.tv_nsec))
        }
    }

    /// Returns for each file whether Git may have converted it; the index has the id of the unconverted content.
    private func readConversions(of files: [ListedFile], _ index: GitIndex) async throws -> [Bool]? {
        let listed = files.map(\.path).filter { GitAttributes.isAttributesFile(Array($0.utf8)) }
        // Strings that differ only in Unicode normalization are equal, but name different files.
        let expected = Set((index.attributesFiles + listed).map { Array($0.utf8) })
        guard expected.count <= Self.attributesFilesMax else { return nil }
        let paths = expected.union([".gitattributes", GitAttributes.infoPath].map { Array($0.utf8) })
            .map { String(decoding: $0, as: UTF8.self) }.sorted()
        return try await receive(paths) { root in
            var attributes = GitAttributes()
            for path in paths {
                let file = try? root.openRegularFile(beneath: Array(path.utf8), shown: path)
                var status = stat()
                // Git follows a symbolic link in place of its own attributes file, but the client does not.
                guard
                    expected.contains(Array(path.utf8)) || fstatat(root.number, path, &status, AT_SYMLINK_NOFOLLOW) == 0
                else { continue }
                attributes.add(try file?.readAll(bytesMax: GitAttributes.bytesMax, name: path), at: path)
            }
            return files.map { attributes.mayConvert($0.path) }
        }
    }

    /// Receives these files of the context, whether it excludes them or not, and removes them after `read`.
    private func receive<Value: Sendable>(
        _ paths: [String], _ read: @escaping @Sendable (_ root: FileDescriptor) throws -> Value?
    ) async throws -> Value? {
        guard mkdir(scratch, 0o700) == 0 else { return nil }
        defer { FileTree.remove(scratch) }
        let wanted = DirectoryRequest(name: request.name, includePatterns: paths, comparison: .none)
        let changes = try await session.receiveDirectory(wanted, into: scratch) { _ in }
        state.withLock { $0.indexBytes += changes.bytes }
        return try await BlockingThread.run { [scratch] in
            try read(try FileDescriptor.open(scratch, O_RDONLY | O_DIRECTORY))
        }
    }
}
