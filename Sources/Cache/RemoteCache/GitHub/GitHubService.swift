internal import Foundation
internal import GoFormats
internal import HTTP
internal import OCI
internal import Registry

/// GitHub's cache service: entries that are written once under a key, their bytes at signed addresses of Azure's blob
/// storage.
struct GitHubService: Sendable {
    /// An entry that exists.
    struct Entry: Sendable, Hashable {
        var key: String
        var url: String
    }

    /// Separates these entries from those of other programs (github.com/tonistiigi/go-actions-cache, `version`).
    private static let version = Digest.of("|go-actionscache-1.0".utf8).hex

    let place: GitHubPlace
    let requests: StoreRequests
    /// What an upload's parts have at most, as each is sent again when it fails.
    var partBytes: Int64 = 64 << 20

    init(_ place: GitHubPlace, limits: HTTPLimits = HTTPLimits()) {
        self.place = place
        var limits = limits
        limits.retryTimeout = place.timeout
        requests = StoreRequests(place: "GitHub's cache service", limits: limits)
    }

    private struct Answer: Decodable {
        var ok: Bool?
        var signedUploadUrl: String?
        var signedDownloadUrl: String?
        var matchedKey: String?
    }

    private struct Question: Encodable {
        var key: String
        var version = GitHubService.version
        var restoreKeys: [String]?
        var sizeBytes: Int64?
    }

    /// The newest entry whose key begins so.
    func entry(_ key: String) async throws -> Entry? {
        let answer = try await ask("GetCacheEntryDownloadURL", Question(key: key, restoreKeys: [key]))
        guard let answer, answer.ok == true, let url = answer.signedDownloadUrl else { return nil }
        return Entry(key: answer.matchedKey ?? key, url: url)
    }

    /// Writes an entry.
    ///
    /// - Returns: false when the key is taken: by an entry, or by somebody who writes it now.
    func save(_ key: String, _ source: () async throws -> BlobSource) async throws -> Bool {
        guard let reserved = try await ask("CreateCacheEntry", Question(key: key)) else { return false }
        guard reserved.ok == true, let url = reserved.signedUploadUrl else {
            throw CacheStoreError.malformed("failed to reserve cache", place: requests.place)
        }
        let source = try await source()
        try await upload(source, to: url)
        let done = try await ask("FinalizeCacheEntryUpload", Question(key: key, sizeBytes: source.size))
        guard done?.ok == true else {
            throw CacheStoreError.malformed("failed to commit cache", place: requests.place)
        }
        return true
    }

    /// Nil when the service says that there is such an entry already.
    private func ask(_ method: String, _ question: Question) async throws -> Answer? {
        let encoder = JSONEncoder()
        encoder.keyEncodingStrategy = .convertToSnakeCase
        let body = [UInt8](try encoder.encode(question))
        let answer = try await requests.send {
            var request = HTTPRequest(
                "POST", url: "\(place.url)/twirp/github.actions.results.api.v1.CacheService/\(method)",
                body: HTTPBody(body))
            request.set("Content-Type", "application/json")
            request.set("Authorization", "Bearer \(place.token)")
            request.set("User-Agent", "peerbuild")
            return request
        }
        guard (200..<300).contains(answer.status) else {
            let refusal = await requests.refusal(answer)
            if answer.status == 409 { return nil }
            if case .refused(_, let words, _) = refusal, words.lowercased().contains("already exists") { return nil }
            throw refusal
        }
        let json = try await requests.body(of: answer)
        let decoder = JSONDecoder()
        decoder.keyDecodingStrategy = .convertFromSnakeCase
        guard let decoded = try? decoder.decode(Answer.self, from: Data(json)) else {
            throw CacheStoreError.malformed("\(method) has an answer that is no JSON", place: requests.place)
        }
        return decoded
    }

    // MARK: Bytes (Azure's "Put Blob", "Put Block" and "Put Block List")

    /// Requests for the bytes of an entry carry no token: their address is the permission.
    func upload(_ source: BlobSource, to url: String) async throws {
        guard source.size > partBytes else {
            return try await put(url, HTTPBody(size: source.size) { try source.read($0, $1) }, isBlob: true)
        }
        let query = url + (url.contains("?") ? "&" : "?")
        var list = "<?xml version=\"1.0\" encoding=\"utf-8\"?><BlockList>"
        for start in stride(from: 0, to: source.size, by: Int(partBytes)) {
            // All ids of a blob have the same length.
            let number = String(start / partBytes + 1_000_000)
            let id = Data(number.utf8).base64EncodedString()
            let size = min(partBytes, source.size - start)
            try await put(
                query + "comp=block&blockid=\(PercentEncoding.encode(id))",
                HTTPBody(size: size) { try source.read(start + $0, Int(min(Int64($1), size - $0))) }, isBlob: false)
            list += "<Latest>\(id)</Latest>"
        }
        list += "</BlockList>"
        try await put(query + "comp=blocklist", HTTPBody(Array(list.utf8)), isBlob: false)
    }

    private func put(_ url: String, _ body: HTTPBody, isBlob: Bool) async throws {
        let answer = try await requests.send {
            var request = HTTPRequest("PUT", url: url, body: body)
            request.transfersBlob = true
            if isBlob { request.set("x-ms-blob-type", "BlockBlob") }
            return request
        }
        guard answer.status == 201 || answer.status == 200 else { throw await requests.refusal(answer) }
    }
}
