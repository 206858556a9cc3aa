package import ClusterModel
internal import ContentStore
package import Interfaces
package import OCI
package import Registry
internal import Telemetry

/// The registry image source (`docker-image://`): resolves references and pulls images.
package final class RegistryImageSource: Sendable {
    private let registry: RegistryClient
    let loader: ImageLoader
    private let resolutions: ResolutionCache

    private let sharing: (any ImageSharing)?
    /// Serves the references that name the cluster itself.
    package let saved: SavedImageClient

    /// Creates the source; with `sharing`, blobs are fetched through the cluster.
    package init(
        registry: RegistryClient, loader: ImageLoader, resolutions: ResolutionCache = ResolutionCache(),
        sharing: (any ImageSharing)? = nil, saved: SavedImageClient = SavedImageClient()
    ) {
        self.saved = saved
        self.registry = registry
        self.loader = loader
        self.resolutions = resolutions
        self.sharing = sharing
    }

    /// Resolves a reference to its digest and its config for `platform`.
    ///
    /// No layer is pulled. The registry is queried once per session, with that session's credentials.
    ///
    /// - Throws: `ImageError.unresolved` with the registry's reason.
    package func resolve(
        _ reference: Reference, platform: Platform, mode: ImageResolveMode = .standard,
        credentials: any CredentialSource, progress: @escaping OperationContext.Progress = { _ in }
    ) async throws -> ResolvedImage {
        let span = Span.begin("resolving \(reference)")
        defer { span?.end() }
        return try await Self.wrappingErrors(reference) {
            if let image = try await openSaved(reference, credentials) {
                let loaded = try await loader.load(image.root, for: platform, from: image)
                return ResolvedImage(digest: image.root.digest, config: loaded.config)
            }
            let access = access(reference, credentials, progress)
            let root: Descriptor = try await root(mode, access)
            let loaded = try await loader.load(root, for: platform, from: access.provider, access: access.blobs)
            return ResolvedImage(digest: root.digest, config: loaded.config)
        }
    }

    /// Resolves a reference to its digest, which also proves that the session may pull the image.
    package func digest(
        of reference: Reference, mode: ImageResolveMode = .standard, credentials: any CredentialSource,
        progress: @escaping OperationContext.Progress = { _ in }
    ) async throws -> Digest {
        try await Self.wrappingErrors(reference) {
            if let image = try await openSaved(reference, credentials) { return image.root.digest }
            return try await root(mode, access(reference, credentials, progress)).digest
        }
    }

    /// Returns the saved image that a reference names; nil if it names a registry.
    package func savedImage(_ reference: Reference, credentials: any CredentialSource) async throws -> SavedImage? {
        try await openSaved(reference, credentials)?.image
    }

    /// Opens a saved image; with `isAuthorized`, the coordinator has checked the access to its private images.
    func openSaved(
        _ reference: Reference, _ credentials: any CredentialSource, isAuthorized: Bool = false
    ) async throws -> SavedImageBlobs? {
        let image = try await saved.open(reference, credentials) { [self] base in
            if isAuthorized { return true }
            guard !hasMirrors(base) else { return false }
            return (try? await root(.pull, access(base, credentials))) != nil
        }
        guard let image, let pinned = try await credentials.pinned(reference, at: image.root.digest) else {
            return image
        }
        return try await openSaved(pinned, credentials, isAuthorized: isAuthorized)
    }

    /// Whether the registry itself has resolved the reference for this session, which proves access to its repository.
    ///
    /// An earlier resolution that stands in for the registry proves none: the repository may have become private. Nor
    /// does one that may have come from a mirror.
    package func hasAdmitted(_ credentials: any CredentialSource, to reference: Reference) async -> Bool {
        await resolutions.answer(to: credentials.session, reference) != nil && !hasMirrors(reference)
    }

    /// Whether a client without any credentials can pull an image, or once could; `reference` has its digest.
    package func isPublic(_ reference: Reference, in scope: CacheScope) async -> Bool {
        guard !saved.isOwn(host: reference.host) else { return false }
        let anonymous = ResolutionCache.Client(credentialHashes: [], scope: scope, hasNodeCredentials: false)
        if await resolutions.known(reference, to: anonymous) != nil { return true }
        let repository = registry.repository(of: reference, credentials: NoCredentials(scope: scope))
        guard let root = try? await repository.resolve() else { return false }
        await resolutions.set(reference, root, session: nil, client: anonymous)
        return true
    }

    /// Whether the repository has supplied a blob itself, and offers it to a client without any credentials.
    package func isPublic(blob: Digest, of reference: Reference, in scope: CacheScope) async -> Bool {
        await access(reference, NoCredentials(scope: scope)).blobs.isOffered(blob)
    }

    /// Verifies that the repository has supplied all blobs of an image, and pulls those that it has not.
    ///
    /// Only then may a scoped build use cached results of the image. The build must have resolved `digest` there.
    ///
    /// - Returns: false if that needed credentials for another host, so that access to the repository is not enough.
    @discardableResult
    package func verifyLayers(
        _ digest: Digest, of reference: Reference, platform: Platform, attributes: ImageAttributes,
        credentials: any CredentialSource, progress: @escaping OperationContext.Progress
    ) async throws -> Bool {
        guard !saved.isOwn(host: reference.host) else { return true }
        let access = access(reference, credentials, progress)
        return try await access.blobs.require(
            image: ImageLoader.root(digest), platform: platform, limit: attributes.layerLimit, from: access.provider,
            progress: progress)
    }

    /// See `Repository.hasMirrors`.
    package func hasMirrors(_ reference: Reference) -> Bool {
        registry.repository(of: reference, credentials: NoCredentials(scope: .root)).hasMirrors
    }

    /// Whether the repository is known to have supplied the config and layers of an image.
    ///
    /// With mirrors, the whole image must be public; see `BlobAccess.hasSupplied`.
    package func hasSupplied(
        _ digest: Digest, of reference: Reference, platform: Platform, attributes: ImageAttributes,
        credentials: any CredentialSource
    ) async -> Bool {
        let access = access(reference, credentials)
        guard !access.blobs.isOfficial else { return true }
        let pinned = Reference(host: reference.host, repository: reference.repository, digest: digest)
        if access.repository.hasMirrors, await !isPublic(pinned, in: credentials.scope) { return false }
        guard let image = try? await loader.load(ImageLoader.root(digest), for: platform, from: access.provider),
            let layers = try? image.layers(limit: attributes.layerLimit, of: reference.description)
        else { return false }
        let anonymous = self.access(reference, NoCredentials(scope: credentials.scope, settings: credentials.settings))
        return await anonymous.blobs.hasSupplied(documents: [image.manifest.config.digest], layers: layers)
    }

    /// Whether the repository is known to have supplied a config or another document of an image with its digest.
    package func hasSupplied(document: Digest, of reference: Reference, in scope: CacheScope) async -> Bool {
        if hasMirrors(reference), await !isPublic(reference, in: scope) { return false }
        return await access(reference, NoCredentials(scope: scope)).blobs.hasSupplied(documents: [document])
    }

    /// Fetches one blob of a repository into the content store, with the session's credentials.
    ///
    /// If the repository has supplied the blob before, only access is checked.
    package func receive(
        _ blob: Digest, of reference: Reference, credentials: any CredentialSource,
        progress: @escaping OperationContext.Progress
    ) async throws {
        guard !saved.isOwn(host: reference.host) else {
            throw ImageError.unresolved(
                reference.description, "single blobs of saved images cannot be sources; use the whole image")
        }
        try await Self.wrappingErrors(reference) {
            let access = access(reference, credentials, progress)
            if await access.blobs.isOffered(blob), try await loader.content.hasIntact(blob) { return }
            let found = try await access.repository.blob(blob)
            try await loader.receive(found, from: RegistryBlobs(access.repository), progress: progress)
            access.blobs.recordSender(of: blob)
        }
    }

    static func wrappingErrors<Value>(
        _ reference: Reference, _ body: () async throws -> Value
    ) async throws -> Value {
        do {
            return try await body()
        } catch let error as RegistryError {
            throw ImageError.unresolved(reference.description, error.reason)
        } catch let error as ImageError {
            throw ImageError.unresolved(reference.description, error.description)
        }
    }

    /// Pulls and unpacks the missing layers of the image for `platform`, and returns its chain.
    ///
    /// `isAuthorized` means that the coordinator has already checked access, so a reference with a digest needs no
    /// registry request. `blobFetcher` is tried for each blob before the registry.
    package func fetch(
        _ reference: Reference, platform: Platform, attributes: ImageAttributes = ImageAttributes(),
        credentials: any CredentialSource, isAuthorized: Bool = false, blobFetcher: FetchBlob? = nil,
        progress: @escaping OperationContext.Progress = { _ in }
    ) async throws -> LayerChain {
        if let image = try await openSaved(reference, credentials, isAuthorized: isAuthorized) {
            // The coordinator could not pin the tag, so it now names another image than that of the cache key.
            guard reference.digest != nil || !isAuthorized else { throw ImageError.notSaved(reference.description) }
            try attributes.check(image.root.digest, of: reference.description)
            let loaded: ImageLoader.Loaded = try await loader.load(image.root, for: platform, from: image)
            return try await loader.layers(
                loaded.layers(limit: attributes.layerLimit, of: image.name), from: image,
                blobFetcher: {
                    try await image.reader.fetch($0, of: image.image)
                    return true
                }, progress: progress)
        }
        let access = access(reference, credentials, progress)
        let id = "resolve \(reference)"
        progress(.started(id))
        let root: Descriptor
        if isAuthorized, let digest = reference.digest {
            root = ImageLoader.root(digest)
        } else {
            root = try await self.root(.standard, access)
        }
        try attributes.check(root.digest, of: reference.description)
        // Checked again, because a tag may have moved since the coordinator's check.
        try await access.blobs.require(
            image: root, platform: platform, limit: attributes.layerLimit, from: access.provider, progress: progress)
        let loaded = try await loader.load(root, for: platform, from: access.provider)
        progress(.done(id))
        var fetcher = blobFetcher
        if let sharing {
            fetcher = {
                try await sharing.fetchBlob($0, from: access.source)
                return true
            }
        }
        let layers = try loaded.layers(limit: attributes.layerLimit, of: access.provider.name)
        let chain = try await loader.layers(layers, from: access.provider, blobFetcher: fetcher, progress: progress)
        access.blobs.shareProofs(documents: [loaded.manifest.config.digest], layers: layers)
        return chain
    }

    /// Lists the layers of a pinned image for a build that `verifyLayers` has admitted.
    ///
    /// - Returns: nil for a saved image, and if a pull would download nothing.
    package func lazyLayers(
        of reference: Reference, platform: Platform, attributes: ImageAttributes, credentials: any CredentialSource
    ) async throws -> LayerChain? {
        guard let digest = reference.digest, !saved.isOwn(host: reference.host) else { return nil }
        let provider = access(reference, credentials).provider
        let layers = try await loader.load(ImageLoader.root(digest), for: platform, from: provider)
            .layers(limit: attributes.layerLimit, of: provider.name)
        return loader.missing(layers).isEmpty ? nil : try loader.lazyLayers(layers, from: provider)
    }

    /// Returns a client's access to the repository that a blob came from; nil if it came from none.
    package func access(toOriginOf blob: Descriptor, credentials: any CredentialSource) -> BlobAccess? {
        guard let origin = BlobOrigin.all(of: blob).first else { return nil }
        let reference: Reference = Reference(host: origin.host, repository: origin.repository, digest: blob.digest)
        return access(reference, credentials).blobs
    }

    /// A repository and its blobs, accessed with one client's credentials.
    struct Access: Sendable {
        var repository: Repository
        var provider: any BlobProvider
        var source: SharedSource
        var credentials: RecordingCredentials
        var blobs: BlobAccess

        var reference: Reference { repository.reference }

        /// Returns all that the build can present to the registry.
        func client() async throws -> ResolutionCache.Client {
            ResolutionCache.Client(
                credentialHashes: try await repository.credentialHashes(), scope: credentials.scope,
                hasNodeCredentials: repository.mayUseNodeCredentials)
        }
    }

    func access(
        _ reference: Reference, _ credentials: any CredentialSource,
        _ progress: @escaping OperationContext.Progress = { _ in }
    ) -> Access {
        let isAnonymous = credentials is NoCredentials
        let credentials = RecordingCredentials(credentials)
        let repository = registry.repository(of: reference, credentials: credentials) { text, isOver in
            progress(ProgressStatus(text, action: "waiting", isDone: isOver))
        }
        let blobs = RegistryBlobs(repository)
        let source = SharedSource(
            reference: reference, provider: blobs, credentials: credentials, progress: progress)
        let shared = sharing.map { SharedBlobs(source: source, sharing: $0, loader: loader) }
        var check = BlobAccess(to: blobs, repository: repository, in: credentials.scope, loader: loader)
        check.isAnonymous = isAnonymous
        check.cluster = sharing.map { ($0, source) }
        // A mirror may have private images under such names.
        check.isOfficial = reference.name.hasPrefix(Self.hub + "/library/") && !repository.hasMirrors
        return Access(
            repository: repository, provider: shared ?? blobs, source: source, credentials: credentials, blobs: check)
    }

    /// Resolves a reference to its root descriptor.
    func root(_ mode: ImageResolveMode, _ access: Access) async throws -> Descriptor {
        let found = try await currentRoot(mode, access)
        guard let pinned = try await access.credentials.pinned(access.reference, at: found.digest) else {
            return found
        }
        return try await currentRoot(mode, self.access(pinned, access.credentials, access.source.progress))
    }

    private func currentRoot(_ mode: ImageResolveMode, _ access: Access) async throws -> Descriptor {
        let (reference, session) = (access.reference, access.credentials.session)
        if let known = await resolutions.answer(to: session, reference) { return known }
        if mode != .pull, let known = await resolutions.fallback(for: session, reference) { return known }
        if mode == .local, access.repository.maySkipRequest,
            let known = await resolutions.known(reference, to: try await access.client()),
            loader.content.contains(known.digest)
        {
            return known
        }
        do {
            let root = try await access.repository.resolve()
            try await receive(root.digest, access)
            let client = ResolutionCache.Client(
                credentialHashes: access.credentials.credentialHashes, scope: access.credentials.scope,
                hasNodeCredentials: access.repository.hasUsedNodeCredentials)
            await resolutions.set(reference, root, session: session, client: client)
            return root
        } catch let error as RegistryError where error.isTransient && mode != .pull {
            let known: Descriptor = try await earlierResolution(access, instead: error)
            await resolutions.setFallback(known, for: session, reference)
            return known
        }
    }

    /// Docker Hub is trusted without a download: no client controls it, and its rate limit counts GET but not HEAD
    /// requests.
    static let hub = "docker.io"

    /// Downloads a manifest once per host.
    ///
    /// A registry that only claims a digest could otherwise gain access to the cached image.
    private func receive(_ manifest: Digest, _ access: Access) async throws {
        let host = access.reference.host
        guard host != Self.hub, await !resolutions.hasServed(host, manifest) else { return }
        let bytes = try await access.repository.manifest(manifest).bytes
        try loader.content.put(bytes, expected: manifest)
        access.blobs.recordSender(of: manifest)
        await resolutions.markServed(host, manifest)
    }

    /// Returns what the unavailable registry has answered earlier for a digest and these credentials, or throws `error`.
    private func earlierResolution(_ access: Access, instead error: RegistryError) async throws -> Descriptor {
        let reference: Reference = access.reference
        // A pipeline may have pushed a fixed base image since the tag was last resolved.
        guard reference.digest != nil else {
            var explained: RegistryError = error
            explained.detail += error.detail.isEmpty ? Self.tagRemedy : "; " + Self.tagRemedy
            throw explained
        }
        let client: ResolutionCache.Client = try await access.client()
        if let known = await resolutions.known(reference, to: client) { return known }
        guard let known = await sharing?.resolutionFromPeers(of: reference, to: client) else { throw error }
        return known
    }

    private static let tagRemedy: String =
        "only the registry can resolve a tag, so build again when it answers, or name the image by its digest"
}
