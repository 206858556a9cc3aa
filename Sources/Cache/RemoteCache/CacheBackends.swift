package import ClusterModel
internal import HTTP
package import ImageSource
package import Interfaces
package import OCI
package import Registry

/// Opens the remote cache backends of one build.
///
/// A node that holds a blob opens the same `CacheTarget` through its proxy of the client's session. Only `local` caches
/// are restricted to the coordinator.
package struct CacheBackends: Sendable {
    private let registry: RegistryClient
    private let session: (any StepSession)?
    private let scope: CacheScope
    private let egress: [EgressRules]
    private let settings: SettingsID?
    private let savedImages: SavedImageClient?

    package init(
        registry: RegistryClient, session: (any StepSession)?, scope: CacheScope, egress: [EgressRules] = [],
        settings: SettingsID? = nil, savedImages: SavedImageClient? = nil
    ) {
        self.settings = settings
        self.savedImages = savedImages
        self.scope = scope
        self.egress = egress
        self.registry = registry
        self.session = session
    }

    /// Throws if a cache is in the cluster's own registry, which accepts no uploads.
    package func rejectOwnHost(in target: CacheTarget) throws(CacheOptionError) {
        guard case .registry(let reference, _) = target.backend, savedImages?.isOwn(host: reference.host) == true
        else { return }
        throw .unsupported(
            "\(reference) cannot be a remote cache: \(reference.host) is this cluster, which keeps only saved images; "
                + "its nodes already share their cache, so remove the option or use another registry")
    }

    /// Opens the backend of a `--cache-from`.
    package func reader(of target: CacheTarget) throws -> any CacheReader {
        try rejectOwnHost(in: target)
        switch target.backend {
        case .registry(let reference, let isInsecure):
            let repository = repository(reference, isInsecure)
            return ManifestCacheReader(blobs: RegistryBlobs(repository)) { try await repository.resolve() }
        case .directory(let path, let manifest):
            guard let manifest else {
                throw CacheOptionError.missing(
                    "local cache importer requires explicit digest", remedy: "the directory has no index.json")
            }
            let store = try directory(path)
            let name = "the directory \(path) of the client"
            return ManifestCacheReader(blobs: SessionBlobs(store, name: name)) {
                guard let size = try await store.size(of: manifest) else {
                    throw RemoteCacheError.missing(manifest, backend: name)
                }
                return Descriptor(mediaType: MediaType.ociIndex, digest: manifest, size: size)
            }
        case .inline: throw CacheOptionError.unknownType("inline", isExport: false)
        case .github(let backend): return try GitHubCache(backend, limits: limits)
        case .bucket(let backend): return try bucket(backend)
        }
    }

    /// Returns the check that the blobs of a `--cache-from` must pass.
    package func access(to reader: any CacheReader, of target: CacheTarget, loader: ImageLoader) -> BlobAccess {
        // A blob from one place must not count as that of another, which may have a weaker access mark.
        let place: String
        switch target.backend {
        case .registry(let reference, isInsecure: false):
            return BlobAccess(to: reader, repository: repository(reference, false), in: scope, loader: loader)
        // Without verified TLS, any host can answer in the name of a repository.
        case .registry(let reference, _): place = reference.name
        case .bucket(let bucket): place = "\(bucket.origin) \(bucket.blobsPrefix)"
        case .directory, .inline, .github: place = "a secret cache"
        }
        return BlobAccess(to: reader, repository: nil, place: place, in: scope, loader: loader)
    }

    /// Whether the registry cache at `reference` may come from a mirror.
    package func hasMirrors(_ reference: Reference) -> Bool { repository(reference, false).hasMirrors }

    /// Whether a client without any credentials can read the registry cache at `reference`.
    package func isPublic(_ reference: Reference, isInsecure: Bool) async -> Bool {
        let anonymous = registry.repository(
            of: reference, credentials: NoCredentials(scope: scope, settings: settings), isInsecure: isInsecure)
        return (try? await anonymous.resolve()) != nil
    }

    /// Opens the backend of a `--cache-to`.
    ///
    /// Returns nil for `inline`, whose cache is stored in the images.
    package func writer(to target: CacheTarget) throws -> (any CacheWriter)? {
        switch target.backend {
        case .registry(let reference, let isInsecure):
            RegistryCacheWriter(repository: repository(reference, isInsecure), layout: target.layout)
        case .directory(let path, _): DirectoryCacheWriter(store: try directory(path), layout: target.layout)
        case .inline: nil
        case .github(let backend): try GitHubCache(backend, limits: limits)
        case .bucket(let backend): try bucket(backend)
        }
    }

    private var limits: HTTPLimits { registry.limits(in: scope, egress: egress, settings: settings) }

    private func repository(_ reference: Reference, _ isInsecure: Bool) -> Repository {
        registry.repository(
            of: reference, credentials: SessionCredentials(session, scope: scope, egress: egress, settings: settings),
            isInsecure: isInsecure)
    }

    private func bucket(_ backend: S3Options) throws -> S3Cache {
        guard backend.keys != nil || registry.allowsNodeCredentials(in: scope, settings: settings) else {
            throw CacheOptionError.missing(
                "the s3 cache has no credentials, and the scope \(scope) may not use the node's",
                remedy: "add access_key_id and secret_access_key, or set node-credentials = true for the scope")
        }
        return S3Cache(backend, limits: limits)
    }

    private func directory(_ path: String) throws -> any SessionContentStore {
        guard let client = session as? any ClientSession else { throw RemoteCacheError.noSession }
        return client.contentStore("local:" + path)
    }
}
