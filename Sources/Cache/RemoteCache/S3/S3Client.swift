internal import Foundation
internal import GoFormats
package import HTTP
package import OCI
internal import Tasks

/// Reads and writes the objects of one bucket (Amazon S3 API Reference).
///
/// It uses no checksum headers, chunked encoding or conditions, on which compatible servers disagree.
package struct S3Client: Sendable {
    /// An object in a listing.
    package struct Object: Hashable, Sendable {
        /// The key without the prefix of the listing.
        package let name: String
        package let bytes: Int64
        /// The Unix time of its upload in seconds, by the server's clock.
        package let modified: Int64
    }

    /// S3's limit for one upload.
    private static let partsMax: Int64 = 10_000
    /// The time for which a failed upload waits until its parts are deleted.
    private static let abortTimeout = Duration.seconds(5)

    var requests: BackendClient { service.requests }
    /// Larger objects are uploaded in parts, so that a broken connection repeats only one.
    ///
    /// S3 demands at least 5 MiB.
    var partBytes: Int64 = 64 << 20
    /// S3's limit for a copy in one request.
    var copyBytesMax: Int64 = 5 << 30
    /// Called with the method of each request, including retries.
    package var willSend: @Sendable (String) -> Void = { _ in }
    private let options: S3Options
    private let credentials: AWSCredentials
    private let service: AWSClient

    /// `environment` locates the node's own credentials.
    package init(_ options: S3Options, limits: HTTPLimits, environment: [String: String]) {
        self.options = options
        credentials = AWSCredentials(given: options.keys, environment: environment, limits: limits)
        let requests: BackendClient = BackendClient(
            backend: "bucket \(options.bucket) at \(options.origin.host)", limits: limits,
            attemptsMax: options.attemptsMax)
        service = AWSClient(requests, credentials: credentials)
    }

    /// Downloads an object of `size` bytes in order.
    func read(_ key: String, size: Int64, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        try await requests.download(size: size, piece) { offset in
            let headers: [String: String] = offset > 0 ? ["range": "bytes=\(offset)-"] : [:]
            return try await service.send(request("GET", key, headers: headers, transfersBlob: true))
        }
    }

    /// Returns a range of an object, which must not be empty; nil if the object is missing or ends earlier.
    package func read(_ key: String, range: Range<Int64>) async throws -> [UInt8]? {
        let response = try await send(
            "GET", key, headers: ["range": "bytes=\(range.lowerBound)-\(range.upperBound - 1)"])
        guard response.status != 404, response.status != 416 else { return nil }
        guard var skip = response.bytes(before: range.lowerBound) else { throw await requests.responseError(response) }
        var bytes: [UInt8] = []
        bytes.reserveCapacity(range.count)
        while bytes.count < range.count {
            guard let piece = try await response.body.next() else { return nil }
            let dropped = Int(min(skip, Int64(piece.count)))
            skip -= Int64(dropped)
            bytes += piece.dropFirst(dropped).prefix(range.count - bytes.count)
        }
        await response.discard()
        return bytes
    }

    /// Passes each page of the objects whose keys start with `prefix` to `body`.
    ///
    /// - Throws: `RemoteCacheError`, also if there are more than `countMax` objects.
    package func list(_ prefix: String, countMax: Int, _ body: ([Object]) -> Void) async throws {
        var (count, token) = (0, String?.none)
        for _ in 0...countMax / 100 where count <= countMax {
            let next = token.map { "continuation-token=\(PercentEncoding.encode($0))&" } ?? ""
            let response = try await send(
                "GET", "", query: next + "list-type=2&prefix=" + PercentEncoding.encode(prefix))
            guard let page = Self.listing(try await requests.document(response, bytesMax: 4 << 20), below: prefix)
            else {
                throw RemoteCacheError.malformed("the response is no listing of a bucket", backend: requests.backend)
            }
            body(page.objects)
            count = count + page.objects.count
            token = page.token
            if token == nil { return }
        }
        throw RemoteCacheError.malformed("\(prefix) has more than \(countMax) objects", backend: requests.backend)
    }

    /// Returns all pages of a listing, sorted by name.
    package func list(_ prefix: String, countMax: Int) async throws -> [Object] {
        var objects: [Object] = []
        try await list(prefix, countMax: countMax) { objects += $0 }
        return objects.sorted { $0.name < $1.name }
    }

    /// Parses one page of `ListObjectsV2`, with the token of the next one; nil if it is incomplete or invalid.
    package static func listing(_ xml: [UInt8], below prefix: String) -> (objects: [Object], token: String?)? {
        var (objects, fields) = ([Object](), [String: String]())
        for (name, text) in XMLElements(xml).all {
            switch name {
            case "Contents":
                guard let key = fields.removeValue(forKey: "Key"), key.hasPrefix(prefix),
                    let bytes = fields["Size"].flatMap({ Int64($0) }), (0...1 << 50).contains(bytes),
                    let time = fields["LastModified"].flatMap(Timestamp.init(rfc3339:))
                else { return nil }
                objects.append(Object(name: String(key.dropFirst(prefix.count)), bytes: bytes, modified: time.seconds))
            case "ListBucketResult":
                guard fields["IsTruncated"] == "true" else { return (objects, nil) }
                return fields["NextContinuationToken"].map { (objects, $0) }
            default: fields[name] = text
            }
        }
        return nil
    }

    /// Deletes an object; a missing one is no error.
    package func delete(_ key: String) async throws {
        let response = try await send("DELETE", key)
        guard [200, 204, 404].contains(response.status) else { throw await requests.responseError(response) }
        await response.discard()
    }

    /// Stores an object, unless `body` does not have that digest.
    package func put(_ key: String, _ body: HTTPBody, digest: Digest) async throws {
        guard body.size > partBytes else {
            _ = try await service.result(request("PUT", key, body: body, digest: digest))
            return
        }
        let parts = ranges(ofSize: body.size)
        // The server can verify only the parts.
        let (whole, digests) = try await BlockingThread.runCancellable { try Self.digests(of: parts, in: body, $0) }
        guard whole == digest else { throw RemoteCacheError.digestMismatch(digest, backend: "the node's store") }
        try await upload(key, partCount: parts.count) { index, query in
            try await service.result(
                request("PUT", key, query: query, body: body[parts[index]], digest: digests[index])
            ).tag
        }
    }

    /// Resets the age of an object of `size` bytes by copying it onto itself.
    func touch(_ key: String, size: Int64) async throws {
        let source = AWSSignature.escaped(options.bucket + "/" + key)
        guard size > copyBytesMax else {
            // S3 allows it only with new metadata.
            let headers = [
                "x-amz-copy-source": source, "x-amz-metadata-directive": "REPLACE",
                "x-amz-meta-updated-at": AWSSignature.timestamp(UnixTime.seconds),
            ]
            _ = try await service.result(request("PUT", key, headers: headers, body: HTTPBody([])))
            return
        }
        let parts = ranges(ofSize: size)
        try await upload(key, partCount: parts.count) { index, query in
            let range = "bytes=\(parts[index].lowerBound)-\(parts[index].upperBound - 1)"
            let headers = ["x-amz-copy-source": source, "x-amz-copy-source-range": range]
            let copied = try await service.result(
                request("PUT", key, query: query, headers: headers, body: HTTPBody([])))
            return XMLElements(copied.text.utf8)["ETag"]
        }
    }

    // MARK: Multipart uploads

    private func ranges(ofSize size: Int64) -> [Range<Int64>] {
        let length = max(partBytes, size / Self.partsMax + 1)
        return stride(from: 0, to: size, by: Int(length)).map { $0..<$0 + min(length, size - $0) }
    }

    private static func digests(
        of parts: [Range<Int64>], in body: HTTPBody, _ isStopped: () -> Bool
    ) throws -> (whole: Digest, parts: [Digest]) {
        var whole = DigestHasher()
        let digests = try parts.map { range in
            var (hasher, offset) = (DigestHasher(), Int64(0))
            while case let bytes = try body[range].read(offset, 1 << 20), !bytes.isEmpty {
                guard !isStopped() else { throw CancellationError() }
                hasher.update(bytes)
                whole.update(bytes)
                offset += Int64(bytes.count)
            }
            return hasher.finish()
        }
        return (whole.finish(), digests)
    }

    /// Runs a multipart upload; `sendPart` gets the index and the query of a part, and returns its ETag.
    private func upload(
        _ key: String, partCount: Int, sendPart: @escaping @Sendable (Int, String) async throws -> String?
    ) async throws {
        let created = try await service.result(request("POST", key, query: "uploads=", body: HTTPBody([])))
        let id = try required(XMLElements(created.text.utf8)["UploadId"], "UploadId")
        let query = "uploadId=" + PercentEncoding.encode(id)
        do {
            let parts = try await (0..<partCount).concurrentMap(limit: options.uploadParallelism) { index in
                let tag = try required(await sendPart(index, "partNumber=\(index + 1)&" + query), "ETag")
                return "<Part><PartNumber>\(index + 1)</PartNumber><ETag>\(tag)</ETag></Part>"
            }
            let list = Array("<CompleteMultipartUpload>\(parts.joined())</CompleteMultipartUpload>".utf8)
            _ = try await service.result(
                request("POST", key, query: query, body: HTTPBody(list), digest: Digest.of(list)))
        } catch {
            // Parts cost money until they are deleted, so a cancelled upload deletes them too.
            _ = await Task {
                try await withTimeout(Self.abortTimeout) { try await send("DELETE", key, query: query).status }
            }.result
            throw error
        }
    }

    /// Checks a value that is sent back to the server; the limit bounds the memory of an upload.
    private func required(_ value: String?, _ name: String) throws -> String {
        guard let value, value.utf8.count <= 1_024 else {
            throw RemoteCacheError.malformed("a multipart upload got no valid \(name)", backend: requests.backend)
        }
        return value
    }

    // MARK: Requests

    /// Sends a request with retries; see `AWSClient.send`.
    func send(
        _ method: String, _ key: String, query: String = "", headers: [String: String] = [:], body: HTTPBody? = nil
    ) async throws -> HTTPResponse {
        try await service.send(request(method, key, query: query, headers: headers, body: body))
    }

    /// Describes a request; `query` is escaped and sorted, and `digest` is that of the body.
    ///
    /// A signature includes the time and expires after 15 minutes, so each attempt is signed again.
    private func request(
        _ method: String, _ key: String, query: String = "", headers: [String: String] = [:], body: HTTPBody? = nil,
        digest: Digest = Digest.of([]), transfersBlob: Bool = false
    ) -> AWSClient.Maker {
        { [self] time in
            let keys: S3Options.Keys = try await credentials.keys(at: time)
            willSend(method)
            let origin: (scheme: String, host: String, path: String) = options.origin
            let path: String = origin.path + "/" + AWSSignature.escaped(key)
            var signed: [String: String] = headers
            signed["host"] = origin.host
            // A server may consume the body of a POST that looks like a form.
            if method == "POST" { signed["content-type"] = "application/octet-stream" }
            let all: [String: String] = AWSSignature(keys: keys, region: options.region).sign(
                method, path: path, query: query, headers: signed, payload: digest, time: AWSSignature.timestamp(time))
            let url: String = origin.scheme + origin.host + path
            var request: HTTPRequest = HTTPRequest(method, url: query.isEmpty ? url : "\(url)?\(query)", body: body)
            request.transfersBlob = transfersBlob || body != nil
            for (name, value) in all.sorted(by: { $0.key < $1.key }) { request.set(name, value) }
            return AWSClient.Attempt(request: request, keys: keys)
        }
    }
}
