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
/// and what lacks a proof gets an access mark instead. See docs/dev/access.md.
package struct BlobAccess: Sendable {
    /// The supplier of all official images; no repository has this name.
    private static let officialSupplier = "official images"

    private let loader: ImageLoader
    /// The source itself, without peers.
    private let provider: any BlobProvider
    private let repository: Repository?
    private let place: String?
    private let scope: CacheScope
    /// The cluster, for a source whose blobs are pulled through it.
    var cluster: (sharing: any ImageSharing, source: SharedSource)?
    /// Whether the source is an official image at Docker Hub itself, whose manifests no client controls.
    var isOfficial = false
    /// Whether the source is read without any credentials.
    var isAnonymous = false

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
        self.repository = repository
        self.place = place
    }

    private var proofs: BlobProofs { loader.index.proofs }
    private var hasMirrors: Bool { repository?.hasMirrors == true }

    /// The name of the source in the proofs that count for this build.
    ///
    /// A mirror may have other readers than the host that has admitted the build, so each scope needs its own proofs.
    private var supplier: String {
        guard let name = repository?.reference.name else {
            return "scope " + scope.path + (place.map { " at " + $0 } ?? "")
        }
        return hasMirrors ? "\(name) or a mirror, to " + (isAnonymous ? "all" : "scope \(scope)") : name
    }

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
        guard !scope.isRoot else { return }
        guard await !has([.supplied(document.digest, by: supplier)], about: document.digest) else { return }
        try await prove(document, progress: { _ in }) {
            let bytes = try await provider.document(document, bytesMax: ImageLoader.documentBytesMax)
            try loader.content.put(bytes, expected: document.digest)
        }
    }

    /// Requires proof of a blob, and downloads it if there is none.
    package func require(blob: Descriptor, progress: @escaping OperationContext.Progress) async throws {
        guard !scope.isRoot else { return }
        try await prove(blob, progress: progress) { try await loader.receive(blob, from: provider, progress: progress) }
    }

    /// Leaves an intact copy of a blob in the content store, if the build may use it.
    package func fetch(_ blob: Descriptor, progress: @escaping OperationContext.Progress) async throws {
        try await require(blob: blob, progress: progress)
        guard try await !loader.content.hasIntact(blob.digest) else { return }
        if try await fetchThroughCluster(blob, progress: progress) { return }
        try await prove(blob, progress: progress) { try await loader.receive(blob, from: provider, progress: progress) }
        try await loader.fetch(blob, from: provider, blobFetcher: nil, progress: progress)
    }

    /// Whether the source is a repository that does not have a blob, or not with this size.
    package func lacks(_ blob: Descriptor) async -> Bool {
        guard let repository else { return false }
        return (try? await repository.blob(blob.digest))?.size != blob.size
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
    /// With mirrors, which have different readers, the blobs must be public. Only that check may download a layer.
    package func hasSupplied(documents: [Digest] = [], layers: [(Descriptor, Digest)] = []) async -> Bool {
        guard !isOfficial else { return true }
        guard !hasMirrors else { return isAnonymous ? await arePublic(documents, layers) : false }
        let blobs = Self.blobs(documents, layers)
        let answers: [Bool] = await blobs.concurrentMap(limit: ImageLoader.parallelMax) { blob in
            let supplied = suppliedProofs(of: blob.digest)
            let isProven = { supplied.contains(where: proofs.contains) && blob.diffID.allSatisfy(proofs.contains) }
            if !isProven() { _ = await has(supplied + blob.diffID, about: blob.digest) }
            return isProven()
        }
        return !answers.contains(false)
    }

    /// Shares the proofs that a pull has left on this node, for `hasSupplied` at any coordinator.
    func shareProofs(documents: [Digest], layers: [(Descriptor, Digest)]) {
        guard scope.isRoot else { return }
        for blob in Self.blobs(documents, layers) {
            if isOfficial { proofs.insert(.supplied(blob.digest, by: Self.officialSupplier)) }
            share((hasMirrors ? senderProofs : suppliedProofs)(blob.digest) + blob.diffID, about: blob.digest)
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

    // MARK: A repository and its mirrors

    private func senderProofs(of blob: Digest) -> [BlobProof] {
        (repository?.locations ?? []).map { .supplied(blob, by: $0) }
    }

    /// Keeps the proof of the repository or mirror that has just sent a whole blob.
    func recordSender(of blob: Digest) {
        if let sender = provider.sender(of: blob) { proofs.insert(.supplied(blob, by: sender)) }
    }

    /// The locations that cannot pretend to have a blob: those that have sent all of it, and Docker Hub.
    private func trustedLocations(for blob: Digest) -> [String] {
        (repository?.locations ?? []).filter {
            $0.hasPrefix(RegistryImageSource.hub + "/") || proofs.contains(.supplied(blob, by: $0))
        }
    }

    /// Whether a location that is known to have a stored blob offers it to this reader; only its start is downloaded.
    func isOffered(_ blob: Digest) async -> Bool {
        guard let repository, loader.content.contains(blob) else { return false }
        let wanted = senderProofs(of: blob)
        if !wanted.contains(where: proofs.contains) { _ = await has(wanted, about: blob) }
        for location in trustedLocations(for: blob) where await loader.isServed(blob, by: repository, at: location) {
            return true
        }
        return false
    }

    /// Whether the anonymous reader gets all of these blobs, each from any location.
    private func arePublic(_ documents: [Digest], _ layers: [(Descriptor, Digest)]) async -> Bool {
        guard let repository else { return false }
        let blobs = Self.blobs(documents, layers)
        let answers: [Bool] = await blobs.concurrentMap(limit: ImageLoader.parallelMax) { digest, diffID in
            let proof = BlobProof.supplied(digest, by: supplier)
            guard await !has([proof] + diffID, about: digest) else { return true }
            guard diffID.allSatisfy(proofs.contains) else { return false }
            if let layer = layers.first(where: { $0.0.digest == digest }) {
                guard await canRead(layer.0, from: repository) else { return false }
            } else if (try? await repository.readBlob(ImageLoader.root(digest))) == nil {
                guard (try? await repository.manifest(digest)) != nil else { return false }
            }
            proofs.insert(proof)
            share([proof] + senderProofs(of: digest), about: digest)
            return true
        }
        return !answers.contains(false)
    }

    private func canRead(_ layer: Descriptor, from repository: Repository) async -> Bool {
        _ = try? await fetchThroughCluster(layer) { _ in }
        if await isOffered(layer.digest) { return true }
        let refused = loader.content.contains(layer.digest) ? trustedLocations(for: layer.digest) : []
        for location in repository.locations where !refused.contains(location) {
            guard (try? await repository.download(layer, at: location) { _ in }) != nil else { continue }
            recordSender(of: layer.digest)
            return true
        }
        return false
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
        if hasMirrors ? await !isOffered(blob.digest) : true { try await download() }
        guard !provider.hasUsedForeignCredentials else { return }
        proofs.insert(proof)
        guard hasMirrors else { return }
        recordSender(of: blob.digest)
        share([proof] + senderProofs(of: blob.digest), about: blob.digest)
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

    /// Whether a location answers with the start of a stored blob.
    ///
    /// A HEAD request is not enough: a login page may have status 200 and the blob's length. The location must be
    /// known to have the blob, because another one could copy the start from a similar blob, or learn it by trying.
    fileprivate func isServed(_ digest: Digest, by repository: Repository, at location: String) async -> Bool {
        guard let size = try? content.size(of: digest),
            let start = try? content.reader(of: digest).bytes(at: 0, count: Self.comparedBytes)
        else { return false }
        let isLarge = size > Int64(start.count)
        let received = Mutex<[UInt8]>([])
        do {
            let blob = Descriptor(mediaType: "application/octet-stream", digest: digest, size: size)
            try await repository.download(blob, at: location) { piece in
                let isDecided = received.withLock { received in
                    received += piece
                    return isLarge && received.count >= start.count
                }
                if isDecided { throw CancellationError() }
            }
            return true
        } catch {
            return isLarge && received.withLock { $0.starts(with: start) }
        }
    }
}
