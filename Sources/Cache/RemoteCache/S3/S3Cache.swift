internal import Exporters
internal import Foundation
internal import GoFormats
internal import HTTP
internal import ImageSource
internal import OCI

/// The `s3` backend: blobs are stored by digest, configs by name.
struct S3Cache: CacheReader, CacheWriter {
    private let backend: S3Options
    private let client: S3Client
    private var requests: BackendClient { client.requests }

    /// `environment` locates the node's own credentials.
    init(
        _ backend: S3Options, limits: HTTPLimits = HTTPLimits(),
        environment: [String: String] = ProcessInfo.processInfo.environment
    ) {
        self.backend = backend
        client = S3Client(backend, limits: limits, environment: environment)
    }

    var name: String { requests.backend }

    // MARK: Reading

    func caches() async throws -> [ImportedCache] {
        let key = backend.manifestsPrefix + (backend.names.first ?? "")
        let response = try await client.send("GET", key)
        guard response.status != 404 else { return [] }
        let json = try await requests.document(response, bytesMax: CacheConfig.bytesMax)
        return [try AnnotatedCache.read(json, backend: "\(name), \(key),")]
    }

    func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        try await requests.document(client.send("GET", key(of: descriptor)), bytesMax: bytesMax)
    }

    func read(_ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        try await client.read(key(of: descriptor), size: descriptor.size, piece)
    }

    // MARK: Writing

    func has(_ blob: Descriptor) async throws -> Bool {
        let response = try await client.send("HEAD", key(of: blob))
        guard response.status != 404 else { return false }
        guard response.status == 200 else { throw await requests.responseError(response) }
        guard let written = response.header("Last-Modified").flatMap(Timestamp.init(httpDate:))?.seconds,
            Double(written) + backend.refresh / .seconds(1) < Date().timeIntervalSince1970
        else { return true }
        do {
            try await client.touch(key(of: blob), size: blob.size)
            return true
        } catch is RemoteCacheError {
            // The blob may have expired just now, but MinIO also refuses some of several simultaneous copies.
            return try await client.send("HEAD", key(of: blob)).status == 200
        }
    }

    func write(_ blob: Descriptor, from source: @escaping @Sendable () async throws -> HTTPBody) async throws {
        guard try await !has(blob) else { return }
        try await client.put(key(of: blob), source(), digest: blob.digest)
    }

    func finish(_ config: CacheConfig, blobs: [Digest: Descriptor]) async throws -> [String: String] {
        let text = try AnnotatedCache.text(of: config, blobs: blobs)
        for name in backend.names {
            try await client.put(backend.manifestsPrefix + name, HTTPBody(text), digest: Digest.of(text))
        }
        return [:]
    }

    private func key(of blob: Descriptor) -> String { backend.blobsPrefix + blob.digest.description }
}
