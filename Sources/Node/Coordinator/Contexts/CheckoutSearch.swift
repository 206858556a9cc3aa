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

    private let request: DirectoryRequest
    private let session: any ClientSession
    private let scope: CacheScope
    private let checkouts: LocalSources.Checkouts
    private let snapshots: SnapshotStore
    private let scratch: String
    private let held: LayerPins
    private let state = Mutex<(name: Digest?, indexBytes: Int64)>((nil, 0))

    /// Creates a search that receives the index in `scratch`, an unused path outside every context.
    init(
        for request: DirectoryRequest, session: any ClientSession, scope: CacheScope,
        checkouts: LocalSources.Checkouts, snapshots: SnapshotStore, scratch: String
    ) {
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
        let bytes = zip(files, blobs).reduce(Int64(0)) { $0 + ($1.1 == nil ? 0 : $1.0.size) }
        async let conversions = try? readConversions(of: files, index)
        let layer = await checkouts.replicator.checkout(
            name, in: scope, pullBytesMax: checkouts.asksPeers ? bytes * Self.pullFactorMax : nil, held: held)
        guard let isConverted = await conversions, let layer else { return nil }
        return EarlierCheckout(
            path: snapshots.contentPath(of: layer), blobs: zip(blobs, isConverted).map { $1 ? nil : $0 })
    }

    /// Offers the result of the sync to later searches, if it is a checkout.
    func record(_ layer: LayerDescriptor) {
        if let name = state.withLock({ $0.name }) { checkouts.replicator.keep(layer, of: name) }
    }

    func release() { held.release() }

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
        let listed = files.map(\.path).filter { GitAttributes.isAttributesFile($0.utf8) }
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
