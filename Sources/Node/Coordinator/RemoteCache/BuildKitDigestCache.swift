internal import ClusterModel
internal import Interfaces
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer

/// Computes BuildKit's content digests, and keeps them for later builds because they cost a second read of the files.
///
/// Each scope has its own entries, so that the time of a build does not tell what files another one has.
final class BuildKitDigestCache: Sendable {
    private static let selectionsMax: Int = 4_096
    /// About 10 MB.
    private static let filesMax: Int = 50_000
    /// The read buffer size.
    private static let pieceBytes: Int = 4 << 20

    /// By the hash of the scope and of all arguments.
    private let selections: Mutex<BoundedCache<Digest, Digest>> = Mutex(BoundedCache(capacity: selectionsMax))
    /// By the hash of the scope, the header and the content's own digest.
    private let files: Mutex<BoundedCache<Digest, Digest>> = Mutex(BoundedCache(capacity: filesMax))

    /// Returns the digest of what an operation reads from a chain of local layers.
    ///
    /// - Throws: `TreeError` for a missing path, and any error from reading a file.
    func digest(
        of read: [ContentSelection], in chain: LayerChain, isLocalSource: Bool, scope: CacheScope,
        _ snapshots: SnapshotStore
    ) async throws -> Digest {
        var hasher: DigestHasher = DigestHasher()
        for part in read {
            let lists: [[String]] = [
                [part.path, "\(part.allowsWildcards) \(part.followsSymlinks)"], part.includePatterns,
                part.excludePatterns,
            ]
            for list in lists {
                hasher.update(Array("\(list.count):\(list.map { "\($0.utf8.count):\($0)" }.joined())".utf8))
            }
        }
        let selection: Digest = scope.storageKey(
            Digest.of(hasher.finish().bytes + chain.id.bytes + [isLocalSource ? 1 : 0]))
        if let known = selections.withLock({ $0[selection] }) { return known }
        let digest: Digest = try await Computation.run { [self] in
            try BuildKitDigest(try snapshots.tree(of: chain), isLocalSource: isLocalSource) { node, header in
                guard case .file(_, let content) = node.kind else { return Digest.of(header) }
                let key: Digest = scope.storageKey(Digest.of(content.digest.bytes + header))
                if let known = self.files.withLock({ $0[key] }) { return known }
                let digest: Digest = try Self.digest(of: node, header: header, in: snapshots)
                self.files.withLock { $0[key] = digest }
                return digest
            }.digest(of: read)
        }
        selections.withLock { $0[selection] = digest }
        return digest
    }

    /// Hashes a header and the content of a file.
    static func digest(of node: MergedTree.Node, header: [UInt8], in snapshots: SnapshotStore) throws -> Digest {
        guard case .file(let size, _) = node.kind else { return Digest.of(header) }
        var hasher: DigestHasher = DigestHasher()
        hasher.update(header)
        let read: @Sendable (Int64) throws -> [UInt8] = {
            try LayerVerifier(of: snapshots).read(node, range: $0..<min(size, $0 + Int64(pieceBytes)))
        }
        try Task.checkCancellation()
        var piece: [UInt8] = size > 0 ? try read(0) : []
        for offset in stride(from: Int64(pieceBytes), to: size, by: pieceBytes) {
            try Task.checkCancellation()
            // Verifying the next piece takes as long as hashing this one.
            let next: BlockingThread.Pending<Result<[UInt8], any Error>> = BlockingThread.compute {
                Result { try read(offset) }
            }
            hasher.update(piece)
            piece = try next.wait().get()
        }
        hasher.update(piece)
        return hasher.finish()
    }
}
