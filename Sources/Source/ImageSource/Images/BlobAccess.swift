internal import Archive
package import ClusterModel
internal import ContentStore
package import Interfaces
package import OCI
package import Registry
internal import Snapshots
internal import Synchronization
internal import Tasks

/// Decides whether a build may use the stored copies of the blobs that one source names.
///
/// Blobs and layers are stored once for all scopes, and any manifest can name their digests. A build may use a stored
/// blob only if its source has sent all of its bytes at some time, and a layer only if such a blob has its diff ID.
/// Otherwise the source must send the blob now. The root scope uses every stored blob, so `require` does nothing there,
/// and what lacks a proof gets an access mark instead. See docs/explanation/security.md.
package struct BlobAccess: Sendable {
    /// The supplier of all official images; no repository has this name.
    private static let officialSupplier = "official images"

    private let loader: ImageLoader
    /// The source itself, without peers.
    private let provider: any BlobProvider
    private let supplier: String
    private let scope: CacheScope
    /// The cluster, for a source whose blobs are pulled through it.
    var cluster: (sharing: any ImageSharing, source: SharedSource)?
    /// Whether the source is an official image at Docker Hub itself, whose manifests no client controls.
    var isOfficial = false
    /// Whether the source is read without any credentials.
    var isAnonymous = false
    /// The source, if it is a repository with mirrors.
    private let mirrored: Repository?

    /// Creates the check for a source.
    ///
    /// `repository` is the registry repository that has admitted the build. Other sources have no name that only their
    /// readers can use, so what they send counts only for `scope` itself, and there only for the same `place`.
    package init(
        to provider: any BlobProvider, repository: Repository?, place: String? = nil, in scope: CacheScope,
        loader: ImageLoader
    ) {
        self.loader = loader
        self.provider = provider
        self.scope = scope
        mirrored = repository?.hasMirrors == true ? repository : nil
        supplier = repository?.reference.name ?? "scope " + scope.path + (place.map { " at " + $0 } ?? "")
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
        guard !scope.isRoot else { return true }
        let selection = "\(platform) \(limit ?? 0)"
        let proof = BlobProof.image(
            root.digest, selection: selection, by: mirrored == nil ? supplier : supplierForReader)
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
        guard !scope.isRoot else { return }
        func download() async throws {
            let bytes = try await provider.document(document, bytesMax: ImageLoader.documentBytesMax)
            try loader.content.put(bytes, expected: document.digest)
        }
        try await checkMirrors(for: document.digest) { _ in try await download() }
        guard await !has([.supplied(document.digest, by: supplier)], about: document.digest) else { return }
        try await prove(document, progress: { _ in }, download: download)
    }

    /// Requires proof of a blob, and downloads it if there is none.
    package func require(blob: Descriptor, progress: @escaping OperationContext.Progress) async throws {
        guard !scope.isRoot else { return }
        try await checkMirrors(layer: blob, progress: progress)
        try await prove(blob, progress: progress) { try await loader.receive(blob, from: provider, progress: progress) }
    }

    /// Requires proof of each blob, and of the diff ID that it is paired with.
    package func require(
        layers: [(Descriptor, Digest)], progress: @escaping OperationContext.Progress
    ) async throws {
        guard !scope.isRoot else { return }
        try ImageLoader.checkTypes(of: layers, in: provider.name)
        var seen: Set<BlobProof> = []
        let distinct = layers.filter { seen.insert(.diffID($1, of: $0.digest)).inserted }
        _ = try await distinct.concurrentMap(limit: ImageLoader.parallelMax) { blob, diffID in
            try await checkMirrors(layer: blob, progress: progress)
            let wanted = [BlobProof.supplied(blob.digest, by: supplier), .diffID(diffID, of: blob.digest)]
            guard await !has(wanted, about: blob.digest) else { return }
            try await require(blob: blob, progress: progress)
            try await require(diffID, of: blob, progress: progress)
            share(wanted, about: blob.digest)
        }
    }

    /// Unpacks the layers of a remote cache or a layout, and keeps the proofs of the blobs that it sends.
    package func load(
        _ layers: [(Descriptor, Digest)], progress: @escaping OperationContext.Progress
    ) async throws -> LayerChain {
        try await require(layers: layers, progress: progress)
        let fetch: FetchBlob = { blob in
            try await prove(blob, progress: progress) {
                // The loader reports the end.
                try await loader.receive(blob, from: provider) { if !$0.isDone { progress($0) } }
            }
            return true
        }
        return try await loader.layers(layers, from: provider, blobFetcher: fetch, progress: progress)
    }

    /// Whether every reader of the source may have these blobs, because it or an official image has supplied them.
    ///
    /// No layer is downloaded. With mirrors, which have different readers, the blobs must also be public.
    package func hasSupplied(documents: [Digest] = [], layers: [(Descriptor, Digest)] = []) async -> Bool {
        guard !isOfficial else { return true }
        let blobs = Self.blobs(documents, layers)
        let answers: [Bool] = await blobs.concurrentMap(limit: ImageLoader.parallelMax) { blob in
            let supplied = suppliedProofs(of: blob.digest)
            let isProven = { supplied.contains(where: proofs.contains) && blob.diffID.allSatisfy(proofs.contains) }
            if !isProven() { _ = await has(supplied + blob.diffID, about: blob.digest) }
            return isProven()
        }
        guard !answers.contains(false) else { return false }
        return mirrored == nil ? true : await arePublic(documents, layers.map(\.0))
    }

    /// Shares the proofs that a pull has left on this node, for `hasSupplied` at any coordinator.
    func shareProofs(documents: [Digest], layers: [(Descriptor, Digest)]) {
        guard scope.isRoot else { return }
        for blob in Self.blobs(documents, layers) {
            if isOfficial { proofs.insert(.supplied(blob.digest, by: Self.officialSupplier)) }
            share(suppliedProofs(of: blob.digest) + blob.diffID, about: blob.digest)
        }
    }

    private func suppliedProofs(of blob: Digest) -> [BlobProof] {
        [.supplied(blob, by: supplier), .supplied(blob, by: Self.officialSupplier)]
    }

    /// Pairs each blob with the proof of its diff ID, if it is a layer.
    private static func blobs(
        _ documents: [Digest], _ layers: [(Descriptor, Digest)]
    ) -> [(digest: Digest, diffID: [BlobProof])] {
        var blobs: [(digest: Digest, diffID: [BlobProof])] = documents.map { ($0, []) }
        for (blob, diffID) in layers { blobs.append((blob.digest, [.diffID(diffID, of: blob.digest)])) }
        return blobs
    }

    // MARK: Mirrors

    /// The name under which a repository with mirrors has offered something to this reader.
    private var supplierForReader: String { "\(supplier) or a mirror, to " + (isAnonymous ? "all" : "scope \(scope)") }

    /// Runs `check` once for each scope if the repository has mirrors.
    ///
    /// The host that has supplied the blob may have other readers than the one whose manifest names it.
    private func checkMirrors(for blob: Digest, check: (Repository) async throws -> Void) async throws {
        guard let mirrored else { return }
        let proof = BlobProof.supplied(blob, by: supplierForReader)
        guard await !has([proof], about: blob) else { return }
        try await check(mirrored)
        proofs.insert(proof)
        share([proof], about: blob)
    }

    private func checkMirrors(layer: Descriptor, progress: @escaping OperationContext.Progress) async throws {
        try await checkMirrors(for: layer.digest) { repository in
            guard await !isOffered(layer, by: repository) else { return }
            try await loader.receive(layer, from: provider, progress: progress)
        }
    }

    /// Compares the start of the response with the cluster's copy, because a login page may have any length and encoding.
    private func isOffered(_ layer: Descriptor, by repository: Repository) async -> Bool {
        _ = try? await fetchThroughCluster(layer) { _ in }
        return await loader.isServed(layer.digest, by: repository)
    }

    private func arePublic(_ documents: [Digest], _ layers: [Descriptor]) async -> Bool {
        guard isAnonymous else { return false }
        do {
            for digest in documents {
                try await checkMirrors(for: digest) { repository in
                    guard (try? await repository.readBlob(ImageLoader.root(digest))) == nil else { return }
                    _ = try await repository.manifest(digest)
                }
            }
            _ = try await layers.concurrentMap(limit: ImageLoader.parallelMax) { layer in
                try await checkMirrors(for: layer.digest) { repository in
                    if await !isOffered(layer, by: repository) { throw ContentStoreError.notFound(layer.digest) }
                }
            }
            return true
        } catch { return false }
    }

    // MARK: Proofs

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

extension ImageLoader {
    /// The number of bytes that distinguish a blob from another response, such as a login page.
    private static let comparedBytes = 4 << 10

    /// Whether a repository answers with a stored blob; only the start of a large one is downloaded.
    ///
    /// A HEAD request is not enough: a login page may have status 200 and the blob's length.
    func isServed(_ digest: Digest, by repository: Repository) async -> Bool {
        guard let size = try? content.size(of: digest),
            let start = try? content.reader(of: digest).bytes(at: 0, count: Self.comparedBytes)
        else { return false }
        let isLarge = size > Int64(start.count)
        let received = Mutex<[UInt8]>([])
        do {
            let blob = Descriptor(mediaType: "application/octet-stream", digest: digest, size: size)
            try await repository.download(blob) { piece in
                let isDecided = received.withLock { received in
                    received += piece
                    // A page that is shorter than the blob would count as a broken download, and be retried.
                    return !start.starts(with: received.prefix(start.count)) || isLarge && received.count >= start.count
                }
                if isDecided { throw CancellationError() }
            }
            return true
        } catch {
            return isLarge && received.withLock { $0.starts(with: start) }
        }
    }
}
