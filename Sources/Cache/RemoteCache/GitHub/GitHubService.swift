internal import Foundation
internal import GoFormats
internal import HTTP
internal import OCI

/// A client of GitHub's cache service, whose write-once entries are stored at signed URLs of Azure Blob Storage.
struct GitHubService: Sendable {
    struct Entry: Sendable, Hashable {
        var key: String
        var url: String
    }

    /// Separates these entries from those of other programs (github.com/tonistiigi/go-actions-cache, `version`).
    private static let version = Digest.of("|go-actionscache-1.0".utf8).hex

    let backend: GitHubCacheOptions
    let requests: BackendClient
    /// The maximum size of an upload part.
    ///
    /// A failed part is sent again in full.
    var partBytes: Int64 = 64 << 20

    init(_ backend: GitHubCacheOptions, limits: HTTPLimits = HTTPLimits()) {
        self.backend = backend
        var limits = limits
        limits.retryTimeout = backend.timeout
        requests = BackendClient(backend: "GitHub's cache service", limits: limits)
    }

    private struct Response: Decodable {
        var ok: Bool?
        /// The reason for a refusal.
        var message: String?
        var signedUploadUrl: String?
        var signedDownloadUrl: String?
        var matchedKey: String?
    }

    private struct Request: Encodable {
        var key: String
        var version = GitHubService.version
        var restoreKeys: [String]?
        var sizeBytes: Int64?
    }

    /// Returns the newest entry whose key has this prefix.
    func entry(_ key: String) async throws -> Entry? {
        let response = try await call("GetCacheEntryDownloadURL", Request(key: key, restoreKeys: [key]))
        guard let response, response.ok == true, let url = response.signedDownloadUrl else { return nil }
        return Entry(key: response.matchedKey ?? key, url: url)
    }

    /// Writes an entry.
    ///
    /// Returns false if the key exists or another job has reserved it.
    func save(_ key: String, _ source: HTTPBody) async throws -> Bool {
        guard let reserved = try await call("CreateCacheEntry", Request(key: key)) else { return false }
        guard reserved.ok == true, let url = reserved.signedUploadUrl else {
            throw refusal("failed to reserve cache", reserved)
        }
        try await upload(source, to: url)
        let done = try await call("FinalizeCacheEntryUpload", Request(key: key, sizeBytes: source.size))
        guard done?.ok == true else {
            throw refusal("failed to commit cache", done)
        }
        return true
    }

    private func refusal(_ summary: String, _ response: Response?) -> RemoteCacheError {
        let reason: Substring = (response?.message ?? "").prefix(BackendClient.messageLengthMax)
        return .refused(reason.isEmpty ? summary : "\(summary): \(reason)", backend: requests.backend)
    }

    /// Calls a method of the service.
    ///
    /// Returns nil if the entry already exists.
    private func call(_ method: String, _ payload: Request) async throws -> Response? {
        let encoder = JSONEncoder()
        encoder.keyEncodingStrategy = .convertToSnakeCase
        let body = [UInt8](try encoder.encode(payload))
        let response = try await requests.send {
            var request = HTTPRequest(
                "POST", url: "\(backend.url)/twirp/github.actions.results.api.v1.CacheService/\(method)",
                body: HTTPBody(body))
            request.set("Content-Type", "application/json")
            request.set("Authorization", "Bearer \(backend.token)")
            return request
        }
        guard (200..<300).contains(response.status) else {
            let responseError = await requests.responseError(response)
            if response.status == 409 { return nil }
            if case .httpStatus(_, let message, _) = responseError, message.lowercased().contains("already exists") {
                return nil
            }
            throw responseError
        }
        let json = try await requests.body(of: response)
        let decoder = JSONDecoder()
        decoder.keyDecodingStrategy = .convertFromSnakeCase
        guard let decoded = try? decoder.decode(Response.self, from: Data(json)) else {
            throw RemoteCacheError.malformed("\(method) returned invalid JSON", backend: requests.backend)
        }
        return decoded
    }

    // MARK: Uploads (Azure's "Put Blob", "Put Block" and "Put Block List")

    /// Uploads an entry's data.
    ///
    /// The signed URL authorizes the requests, so they carry no token.
    func upload(_ source: HTTPBody, to url: String) async throws {
        guard source.size > partBytes else {
            return try await put(url, source, isBlob: true)
        }
        let query = url + (url.contains("?") ? "&" : "?")
        var list = "<?xml version=\"1.0\" encoding=\"utf-8\"?><BlockList>"
        for start in stride(from: 0, to: source.size, by: Int(partBytes)) {
            // Azure requires all block IDs of a blob to have the same length.
            let number = String(start / partBytes + 1_000_000)
            let id = Data(number.utf8).base64EncodedString()
            let part = source[start..<min(start + partBytes, source.size)]
            try await put(query + "comp=block&blockid=\(PercentEncoding.encode(id))", part, isBlob: false)
            list += "<Latest>\(id)</Latest>"
        }
        list += "</BlockList>"
        try await put(query + "comp=blocklist", HTTPBody(Array(list.utf8)), isBlob: false)
    }

    private func put(_ url: String, _ body: HTTPBody, isBlob: Bool) async throws {
        let response = try await requests.send {
            var request = HTTPRequest("PUT", url: url, body: body)
            request.transfersBlob = true
            if isBlob { request.set("x-ms-blob-type", "BlockBlob") }
            return request
        }
        guard response.status == 201 || response.status == 200 else { throw await requests.responseError(response) }
    }
}
