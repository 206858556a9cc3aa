internal import Archive
package import ClusterModel
internal import ContentStore
package import Interfaces
package import OCI
internal import Snapshots
internal import Tasks

/// Decides whether a scoped build may use the stored copies of the blobs that one source names.
///
/// Blobs and layers are stored once for all scopes, and any manifest can name their digests. A build may use a stored
/// blob only if its source has sent all of its bytes at some time, and a layer only if such a blob has its diff ID.
/// Otherwise the source must send the blob now. See docs/explanation/security.md.
package struct BlobAccess: Sendable {
    private let loader: ImageLoader
    /// The source itself, without peers.
    private let provider: any BlobProvider
    private let supplier: String
    private let scope: CacheScope
    /// The cluster, for a source whose blobs are pulled through it.
    var cluster: (sharing: any ImageSharing, source: SharedSource)?

    /// Creates the check for a source; nil for the root scope, whose clients are trusted with everything.
    ///
    /// `repository` is the registry repository that has admitted the build. Other sources have no name that only their
    /// readers can use, so what they send counts only for `scope` itself.
    package init?(to provider: any BlobProvider, repository: Reference?, in scope: CacheScope, loader: ImageLoader) {
        guard !scope.isRoot else { return nil }
        self.loader = loader
        self.provider = provider
        self.scope = scope
        supplier = repository?.name ?? "scope " + scope.path
    }

    private var proofs: BlobProofs { loader.index.proofs }

    /// Requires proof of the documents and layers of an image.
    ///
    /// - Returns: false if the source has supplied some of them only with the credentials for another host.
    @discardableResult
    func require(
        image root: Descriptor, platform: Platform, limit: Int?, from documents: any BlobProvider,
        progress: @escaping OperationContext.Progress
    ) async throws -> Bool {
        let selection = "\(platform) \(limit ?? 0)"
        let proof = BlobProof.image(root.digest, selection: selection, by: supplier)
        // What only this build's credentials could fetch counts for its scope alone.
        let scoped = BlobProof.image(root.digest, selection: selection, by: "\(supplier) for scope \(scope)")
        guard !proofs.contains(scoped) else { return false }
        guard await !has([proof], about: root.digest) else { return true }
        let image = try await loader.load(root, for: platform, from: documents, access: self)
        try await require(layers: image.layers(limit: limit, of: provider.name), progress: progress)
        proofs.insert(provider.hasUsedForeignCredentials ? scoped : proof)
        share([proof], about: root.digest)
        return !provider.hasUsedForeignCredentials
    }

    /// Requires proof of a manifest, config or other document.
    func require(document: Descriptor) async throws {
        guard await !has([.supplied(document.digest, by: supplier)], about: document.digest) else { return }
        try await prove(document, progress: { _ in }) {
            let bytes = try await provider.document(document, bytesMax: ImageLoader.documentBytesMax)
            try loader.content.put(bytes, expected: document.digest)
        }
    }

    /// Requires proof of a blob, and downloads it if there is none.
    package func require(blob: Descriptor, progress: @escaping OperationContext.Progress) async throws {
        try await prove(blob, progress: progress) { try await loader.receive(blob, from: provider, progress: progress) }
    }

    /// Requires proof of each blob, and of the diff ID that it is paired with.
    package func require(
        layers: [(Descriptor, Digest)], progress: @escaping OperationContext.Progress
    ) async throws {
        try ImageLoader.checkTypes(of: layers, in: provider.name)
        var seen: Set<BlobProof> = []
        let distinct = layers.filter { seen.insert(.diffID($1, of: $0.digest)).inserted }
        _ = try await distinct.concurrentMap(limit: ImageLoader.parallelMax) { blob, diffID in
            let wanted = [BlobProof.supplied(blob.digest, by: supplier), .diffID(diffID, of: blob.digest)]
            guard await !has(wanted, about: blob.digest) else { return }
            try await require(blob: blob, progress: progress)
            try await require(diffID, of: blob, progress: progress)
            share(wanted, about: blob.digest)
        }
    }

    /// Whether this node or its peers have all of the proofs.
    private func has(_ wanted: [BlobProof], about subject: Digest) async -> Bool {
        let missing = wanted.filter { !proofs.contains($0) }
        if !missing.isEmpty { await cluster?.sharing.fetchProofs(missing, about: subject) }
        return missing.allSatisfy(proofs.contains)
    }

    /// Shares those of the proofs that this node has.
    private func share(_ candidates: [BlobProof], about subject: Digest) {
        let verified = candidates.filter(proofs.contains)
        if !verified.isEmpty { cluster?.sharing.shareProofs(verified, about: subject) }
    }

    private func prove(
        _ blob: Descriptor, progress: @escaping OperationContext.Progress, download: () async throws -> Void
    ) async throws {
        let proof = BlobProof.supplied(blob.digest, by: supplier)
        guard !proofs.contains(proof) else { return }
        // If the blob is new to the cluster, its one pull leaves the proof with the node that made it.
        if try await fetchThroughCluster(blob, progress: progress), await has([proof], about: blob.digest) { return }
        try await download()
        if !provider.hasUsedForeignCredentials { proofs.insert(proof) }
    }

    private func fetchThroughCluster(
        _ blob: Descriptor, progress: @escaping OperationContext.Progress
    ) async throws -> Bool {
        guard let cluster else { return false }
        var source = cluster.source
        source.progress = progress
        try await cluster.sharing.fetchBlob(blob, from: source)
        return true
    }

    private func require(
        _ diffID: Digest, of blob: Descriptor, progress: @escaping OperationContext.Progress
    ) async throws {
        let proof = BlobProof.diffID(diffID, of: blob.digest)
        guard !proofs.contains(proof) else { return }
        if try await !loader.content.hasIntact(blob.digest), try await !fetchThroughCluster(blob, progress: progress) {
            try await loader.receive(blob, from: provider, progress: progress)
        }
        let actual = try await LayerArchives.diffID(of: try loader.content.reader(of: blob.digest))
        guard actual == diffID else {
            throw ImageError.malformed(provider.name, blob.digest, "its diff id is \(actual), not \(diffID)")
        }
        proofs.insert(proof)
    }
}
