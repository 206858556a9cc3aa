internal import Exporters
internal import Foundation
internal import GoFormats
internal import HTTP
internal import ImageSource
internal import OCI

/// The `s3` backend: blobs are stored by digest, configs by name.
struct S3Cache: CacheReader, CacheWriter {
    /// S3's size limit for a single upload or copy.
    private static let objectBytesMax: Int64 = 5 << 30

    private let backend: S3Options
    private let credentials: AWSCredentials
    private let requests: BackendClient

    /// `environment` locates the node's own credentials.
    init(
        _ backend: S3Options, limits: HTTPLimits = HTTPLimits(),
        environment: [String: String] = ProcessInfo.processInfo.environment
    ) {
        self.backend = backend
        credentials = AWSCredentials(given: backend.keys, environment: environment, limits: limits)
        requests = BackendClient(
            backend: "bucket \(backend.bucket) at \(backend.origin.host)", limits: limits,
            attemptsMax: backend.attemptsMax)
    }

    var name: String { requests.backend }
    var layerAnnotations: [String: String] { [:] }

    // MARK: Reading

    func caches() async throws -> [ImportedCache] {
        let key = backend.manifestsPrefix + (backend.names.first ?? "")
        let response = try await send("GET", key)
        guard response.status != 404 else { return [] }
        let json = try await requests.document(response, bytesMax: CacheConfig.bytesMax)
        return [try AnnotatedCache.read(json, backend: "\(name), \(key),")]
    }

    func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        try await requests.document(send("GET", key(of: descriptor)), bytesMax: bytesMax)
    }

    func read(_ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        try await requests.download(size: descriptor.size, piece) { offset in
            try await request("GET", key(of: descriptor), headers: offset > 0 ? ["range": "bytes=\(offset)-"] : [:])
        }
    }

    // MARK: Writing

    func has(_ blob: Descriptor) async throws -> Bool {
        let response = try await send("HEAD", key(of: blob))
        guard response.status != 404 else { return false }
        guard response.status == 200 else { throw await requests.responseError(response) }
        if let written = response.header("Last-Modified").flatMap(Timestamp.init(httpDate:))?.seconds,
            Double(written) + backend.refresh / .seconds(1) < Date().timeIntervalSince1970,
            blob.size < Self.objectBytesMax
        {
            try await refresh(key(of: blob))
        }
        return true
    }

    /// Resets an object's age by copying it onto itself, which S3 allows only with new metadata.
    private func refresh(_ key: String) async throws {
        let headers = [
            "x-amz-copy-source": AWSSignature.escaped(backend.bucket + "/" + key),
            "x-amz-metadata-directive": "REPLACE",
            "x-amz-meta-updated-at": Self.now(),
        ]
        try await put(key, HTTPBody([]), digest: Digest.of([]), headers: headers)
    }

    func write(_ blob: Descriptor, from source: @escaping @Sendable () async throws -> HTTPBody) async throws {
        guard try await !has(blob) else { return }
        guard blob.size <= Self.objectBytesMax else {
            throw RemoteCacheError.missingDescriptor(
                blob.digest, "the layer exceeds S3's limit of \(Self.objectBytesMax) bytes")
        }
        try await put(key(of: blob), source(), digest: blob.digest)
    }

    func finish(_ config: CacheConfig, blobs: [Digest: Descriptor]) async throws -> [String: String] {
        let text = try AnnotatedCache.text(of: config, blobs: blobs)
        for name in backend.names {
            try await put(backend.manifestsPrefix + name, HTTPBody(text), digest: Digest.of(text))
        }
        return [:]
    }

    private func put(_ key: String, _ body: HTTPBody, digest: Digest, headers: [String: String] = [:]) async throws {
        let response = try await send("PUT", key, headers: headers, body: body, digest: digest)
        guard response.status == 200 else { throw await requests.responseError(response) }
    }

    // MARK: Requests

    private func key(of blob: Descriptor) -> String { backend.blobsPrefix + blob.digest.description }

    private func send(
        _ method: String, _ key: String, headers: [String: String] = [:], body: HTTPBody? = nil,
        digest: Digest = Digest.of([])
    ) async throws -> HTTPResponse {
        // A signature includes the time and expires after 15 minutes, so each attempt is signed again.
        try await requests.send { try await request(method, key, headers: headers, body: body, digest: digest) }
    }

    private func request(
        _ method: String, _ key: String, headers: [String: String], body: HTTPBody? = nil,
        digest: Digest = Digest.of([])
    ) async throws -> HTTPRequest {
        let signature = AWSSignature(keys: try await credentials.keys(), region: backend.region)
        let origin = backend.origin
        let path = origin.path + "/" + AWSSignature.escaped(key)
        var signed = headers
        signed["host"] = origin.host
        let all = signature.sign(method, path: path, headers: signed, payload: digest, time: Self.now())
        var request = HTTPRequest(method, url: origin.scheme + origin.host + path, body: body)
        request.transfersBlob = method == "PUT"
        for (name, value) in all.sorted(by: { $0.key < $1.key }) { request.set(name, value) }
        return request
    }

    /// Returns the current time in the format of signatures: `20130524T000000Z`.
    private static func now() -> String {
        Timestamp(seconds: Int64(Date().timeIntervalSince1970)).rfc3339.filter { $0 != "-" && $0 != ":" }
    }
}
