internal import GoFormats
internal import OCI

/// Signs requests (AWS Signature Version 4, "Authenticating Requests: Using the Authorization Header").
struct AWSSignature: Sendable {
    let keys: S3Options.Keys
    let region: String
    var service: String = "s3"

    /// Returns all headers to send, including the signature.
    ///
    /// `path` is escaped and starts with `/`; `query` is escaped and sorted. `headers` have lower-case names and include
    /// `host`. `payload` is the digest of the body. `time` is UTC, such as `20130524T000000Z`.
    func sign(
        _ method: String, path: String, query: String = "", headers: [String: String], payload: Digest, time: String
    ) -> [String: String] {
        var headers = headers
        headers["x-amz-date"] = time
        headers["x-amz-content-sha256"] = payload.hex
        if let token = keys.sessionToken { headers["x-amz-security-token"] = token }
        let sorted = headers.sorted { $0.key < $1.key }
        let names = sorted.map(\.key).joined(separator: ";")
        let lines = sorted.map { "\($0.key):\($0.value)\n" }.joined()
        let canonical = [method, path, query, lines, names, payload.hex].joined(separator: "\n")
        let day = String(time.prefix(8))
        let scope = "\(day)/\(region)/\(service)/aws4_request"
        let text = ["AWS4-HMAC-SHA256", time, scope, Digest.of(canonical.utf8).hex].joined(separator: "\n")
        var key = Array("AWS4\(keys.secret)".utf8)
        for part in [day, region, service, "aws4_request"] { key = Self.code(of: part, key: key).bytes }
        headers["authorization"] =
            "AWS4-HMAC-SHA256 Credential=\(keys.id)/\(scope), SignedHeaders=\(names), "
            + "Signature=\(Self.code(of: text, key: key).hex)"
        return headers
    }

    /// HMAC-SHA256 (RFC 2104).
    static func code(of text: String, key: [UInt8]) -> Digest {
        let blockBytes = 64
        let short = key.count > blockBytes ? Digest.of(key).bytes : key
        let block = short + [UInt8](repeating: 0, count: blockBytes - short.count)
        let inner = Digest.of(block.map { $0 ^ 0x36 } + Array(text.utf8))
        return Digest.of(block.map { $0 ^ 0x5c } + inner.bytes)
    }

    /// Formats a Unix second for `sign`.
    static func timestamp(_ seconds: Int64) -> String {
        Timestamp(seconds: seconds).rfc3339.filter { !"-:".contains($0) }
    }

    /// Escapes an object key for use as a URL path.
    static func escaped(_ key: String) -> String { PercentEncoding.encode(key, keeping: "/") }
}
