internal import HTTP
internal import ImageSource
package import Interfaces
internal import OCI
package import Registry

/// Opens the remote cache backends of one build.
///
/// A node that holds a blob opens the same `CacheTarget` through its proxy of the client's session. Only `local` caches
/// are restricted to the coordinator.
package struct CacheBackends: Sendable {
    private let registry: RegistryClient
    private let session: (any StepSession)?

    package init(registry: RegistryClient, session: (any StepSession)?) {
        self.registry = registry
        self.session = session
    }

    /// Opens the backend of a `--cache-from`.
    package func reader(of target: CacheTarget) throws -> any CacheReader {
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
        case .github(let backend): return try GitHubCache(backend, limits: registry.limits)
        case .bucket(let backend): return S3Cache(backend, limits: registry.limits)
        }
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
        case .github(let backend): try GitHubCache(backend, limits: registry.limits)
        case .bucket(let backend): S3Cache(backend, limits: registry.limits)
        }
    }

    private func repository(_ reference: Reference, _ isInsecure: Bool) -> Repository {
        registry.repository(of: reference, credentials: SessionCredentials(session), isInsecure: isInsecure)
    }

    private func directory(_ path: String) throws -> any SessionContentStore {
        guard let client = session as? any ClientSession else { throw RemoteCacheError.noSession }
        return client.contentStore("local:" + path)
    }
}
