internal import HTTP
internal import ImageSource
internal import OCI

/// The `gha` backend: one entry per blob, and a numbered entry per version of the config.
struct GitHubCache: CacheReader, CacheWriter {
    /// The time to wait for a concurrent writer of the same config before skipping its number.
    private static let writerTimeout: Duration = .seconds(15)
    private static let writerPollInterval: Duration = .seconds(2)
    /// The maximum number of attempts to write the config.
    private static let attemptsMax = 100

    private let service: GitHubService
    private let token: GitHubToken

    init(_ backend: GitHubCacheOptions, limits: HTTPLimits = HTTPLimits()) throws {
        token = try GitHubToken(backend.token)
        service = GitHubService(backend, limits: limits)
    }

    var name: String { service.requests.backend }

    // MARK: Reading

    /// Returns one cache for each of the job's scopes that has one.
    func caches() async throws -> [ImportedCache] {
        var found: [ImportedCache] = []
        for scope in token.scopes {
            guard let entry = try await service.entry(Self.configKey(service.backend.scope, branch: scope.name)) else {
                continue
            }
            let response = try await service.requests.send { HTTPRequest(url: entry.url) }
            let json = try await service.requests.document(response, bytesMax: CacheConfig.bytesMax)
            found.append(try AnnotatedCache.read(json, backend: "\(name), \(entry.key),"))
        }
        return found
    }

    func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        let url = try await address(of: descriptor)
        let response = try await service.requests.send { HTTPRequest(url: url) }
        return try await service.requests.document(response, bytesMax: bytesMax)
    }

    func read(_ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        try await service.requests.download(size: descriptor.size, piece) { offset in
            try await service.requests.send {
                // Signed URLs expire, so each attempt requests a new one.
                var request: HTTPRequest = HTTPRequest(url: try await address(of: descriptor))
                request.transfersBlob = true
                if offset > 0 { request.set("Range", "bytes=\(offset)-") }
                return request
            }
        }
    }

    private func address(of blob: Descriptor) async throws -> String {
        guard let entry = try await service.entry(Self.key(of: blob)) else {
            throw RemoteCacheError.missing(blob.digest, backend: name)
        }
        return entry.url
    }

    // MARK: Writing

    func has(_ blob: Descriptor) async throws -> Bool { try await service.entry(Self.key(of: blob)) != nil }

    func write(_ blob: Descriptor, from source: @escaping @Sendable () async throws -> HTTPBody) async throws {
        guard try await !has(blob) else { return }
        // Open the source first: a key that is reserved without an upload stays reserved.
        let bytes = try await source()
        // If the key is reserved by now, another job is uploading the same blob.
        _ = try await service.save(Self.key(of: blob), bytes)
    }

    func finish(_ config: CacheConfig, blobs: [Digest: Descriptor]) async throws -> [String: String] {
        let text = try AnnotatedCache.text(of: config, blobs: blobs)
        let key = Self.configKey(service.backend.scope, branch: token.writableScope)
        let deadline = ContinuousClock.now + Self.writerTimeout
        var number = 0
        for _ in 0..<Self.attemptsMax {
            if let newest = try await service.entry(key) {
                number = max(number, Int(Int32(newest.key.dropFirst(key.count)) ?? 0))
            }
            if try await service.save("\(key)\(number + 1)", HTTPBody(text)) { return [:] }
            if ContinuousClock.now < deadline {
                try await Task.sleep(for: Self.writerPollInterval)
            } else {
                // Assume that the writer of this number has crashed.
                number += 1
            }
        }
        throw RemoteCacheError.malformed("too many unfinished entries \(key)", backend: name)
    }

    // MARK: BuildKit's entry keys

    private static func key(of blob: Descriptor) -> String { "buildkit-blob-1-\(blob.digest)" }

    /// Returns the prefix of a config's keys.
    ///
    /// Entries are immutable, so each version appends a number.
    static func configKey(_ scope: String, branch: String) -> String {
        "index-\(scope)-1-\(Digest.of(branch.utf8).hex.prefix(8))#"
    }
}
