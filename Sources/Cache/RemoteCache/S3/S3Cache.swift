internal import Foundation
internal import GoFormats
internal import HTTP
internal import Exporters
internal import ImageSource
internal import OCI
internal import Registry

/// A cache in a bucket of S3: blobs by digest, configs by name.
struct S3Cache: CacheReader, CacheWriter {
    /// What S3 takes in one request, and copies in one.
    private static let objectBytesMax: Int64 = 5 << 30

    private let place: S3Options
    private let credentials: AWSCredentials
    private let requests: StoreRequests

    /// `environment` locates the node's own credentials.
    init(
        _ place: S3Options, limits: HTTPLimits = HTTPLimits(),
        environment: [String: String] = ProcessInfo.processInfo.environment
    ) {
        self.place = place
        credentials = AWSCredentials(given: place.keys, environment: environment, limits: limits)
        requests = StoreRequests(
            place: "bucket \(place.bucket) at \(place.origin.host)", limits: limits, attemptsMax: place.attemptsMax)
    }

    var name: String { requests.place }
    var layerAnnotations: [String: String] { [:] }

    // MARK: Reading

    func caches() async throws -> [FoundCache] {
        let key = place.manifestsPrefix + (place.names.first ?? "")
        let answer = try await send("GET", key)
        guard answer.status != 404 else { return [] }
        guard answer.status == 200 else { throw await requests.refusal(answer) }
        return [
            try AnnotatedCache.read(
                try await requests.body(of: answer, bytesMax: CacheConfig.bytesMax), place: "\(name), \(key),")
        ]
    }

    func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        let answer = try await send("GET", key(of: descriptor))
        guard answer.status == 200 else { throw await requests.refusal(answer) }
        return try await requests.body(of: answer, bytesMax: bytesMax)
    }

    func read(_ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        try await requests.download(size: descriptor.size, piece) { offset in
            try await request("GET", key(of: descriptor), headers: offset > 0 ? ["range": "bytes=\(offset)-"] : [:])
        }
    }

    // MARK: Writing

    func has(_ blob: Descriptor) async throws -> Bool {
        let answer = try await send("HEAD", key(of: blob))
        guard answer.status != 404 else { return false }
        guard answer.status == 200 else { throw await requests.refusal(answer) }
        if let written = answer.header("Last-Modified").flatMap(Timestamp.init(httpDate:))?.seconds,
            Double(written) + place.refresh / .seconds(1) < Date().timeIntervalSince1970,
            blob.size < Self.objectBytesMax
        {
            try await refresh(key(of: blob))
        }
        return true
    }

    /// Makes an object young again by a copy onto itself, which needs new metadata.
    private func refresh(_ key: String) async throws {
        let headers = [
            "x-amz-copy-source": AWSSignature.escaped(place.bucket + "/" + key), "x-amz-metadata-directive": "REPLACE",
            "x-amz-meta-updated-at": Self.now(),
        ]
        let answer = try await send("PUT", key, headers: headers, body: HTTPBody([]))
        guard answer.status == 200 else { throw await requests.refusal(answer) }
    }

    func write(_ blob: Descriptor, from source: @escaping @Sendable () async throws -> BlobSource) async throws {
        guard try await !has(blob) else { return }
        guard blob.size <= Self.objectBytesMax else {
            throw CacheStoreError.undescribed(
                blob.digest, "S3 takes no layer of more than \(Self.objectBytesMax) bytes")
        }
        let source = try await source()
        try await put(
            key(of: blob), HTTPBody(size: source.size) { try source.read($0, $1) }, digest: blob.digest)
    }

    func finish(_ config: CacheConfig, blobs: [Digest: Descriptor]) async throws -> [String: String] {
        let text = try AnnotatedCache.text(of: config, blobs: blobs)
        for name in place.names { try await put(place.manifestsPrefix + name, HTTPBody(text), digest: Digest.of(text)) }
        return [:]
    }

    private func put(_ key: String, _ body: HTTPBody, digest: Digest) async throws {
        let answer = try await send("PUT", key, body: body, digest: digest)
        guard answer.status == 200 else { throw await requests.refusal(answer) }
    }

    // MARK: Requests

    private func key(of blob: Descriptor) -> String { place.blobsPrefix + blob.digest.description }

    private func send(
        _ method: String, _ key: String, headers: [String: String] = [:], body: HTTPBody? = nil,
        digest: Digest = Digest.of([])
    ) async throws -> HTTPResponse {
        // The signature has the time, and counts for a quarter of an hour.
        try await requests.send { try await request(method, key, headers: headers, body: body, digest: digest) }
    }

    private func request(
        _ method: String, _ key: String, headers: [String: String], body: HTTPBody? = nil,
        digest: Digest = Digest.of([])
    ) async throws -> HTTPRequest {
        let signature = AWSSignature(keys: try await credentials.keys(), region: place.region)
        let origin = place.origin
        let path = origin.path + "/" + AWSSignature.escaped(key)
        var signed = headers
        signed["host"] = origin.host
        let all = signature.headers(
            for: AWSSignature.Request(method: method, path: path, headers: signed, payload: digest, time: Self.now()))
        var request = HTTPRequest(method, url: origin.scheme + origin.host + path, body: body)
        request.transfersBlob = method == "PUT"
        for (name, value) in all.sorted(by: { $0.key < $1.key }) { request.set(name, value) }
        return request
    }

    /// The time as signatures have it: `20130524T000000Z`.
    private static func now() -> String {
        Timestamp(seconds: Int64(Date().timeIntervalSince1970)).rfc3339.filter { $0 != "-" && $0 != ":" }
    }
}
