internal import HTTP
internal import ImageSource
internal import Interfaces
internal import OCI
internal import Registry

/// Exports a cache to a registry repository.
struct RegistryCacheWriter: CacheWriter {
    let repository: Repository
    let layout: CacheTarget.Layout

    func has(_ blob: Descriptor) async throws -> Bool { try await repository.has(blob.digest) }

    func write(_ blob: Descriptor, from source: @escaping @Sendable () async throws -> HTTPBody) async throws {
        let origins = BlobOrigin.all(of: blob).filter { $0.host == repository.reference.host }
        try await repository.upload(blob, mountSources: origins.map(\.repository), from: source)
    }

    func finish(_ config: CacheConfig, blobs: [Digest: Descriptor]) async throws -> [String: String] {
        guard !config.layers.isEmpty else { return [:] }
        let (config, manifest) = try CacheManifest.documents(config, blobs: blobs, layout: layout)
        try await repository.upload(config.descriptor) { HTTPBody(config.bytes) }
        try await repository.putManifest(
            manifest.bytes, mediaType: manifest.descriptor.mediaType, as: repository.reference.tag ?? "latest")
        return try manifest.response
    }
}

/// Exports a cache to a directory on the client, which writes `index.json` from the response.
struct DirectoryCacheWriter: CacheWriter {
    private static let pieceBytes = 1 << 20

    let store: any SessionContentStore
    let layout: CacheTarget.Layout

    func has(_ blob: Descriptor) async throws -> Bool { try await store.size(of: blob.digest) != nil }

    func write(_ blob: Descriptor, from source: @escaping @Sendable () async throws -> HTTPBody) async throws {
        guard try await !has(blob) else { return }
        let source = try await source()
        try await store.write(blob.digest, size: blob.size, name: "cache-\(blob.digest)") { sink in
            var offset: Int64 = 0
            while offset < source.size {
                let bytes = try source.read(offset, Self.pieceBytes)
                guard !bytes.isEmpty else { return }
                try await sink.write(bytes)
                offset += Int64(bytes.count)
            }
        }
    }

    func finish(_ config: CacheConfig, blobs: [Digest: Descriptor]) async throws -> [String: String] {
        guard !config.layers.isEmpty else { return [:] }
        let (config, manifest) = try CacheManifest.documents(config, blobs: blobs, layout: layout)
        for document in [config, manifest] {
            try await write(document.descriptor) { HTTPBody(document.bytes) }
        }
        return try manifest.response
    }
}
