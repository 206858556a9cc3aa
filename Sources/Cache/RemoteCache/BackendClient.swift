internal import Foundation
internal import HTTP

/// An HTTP client for a cache backend that retries, within limits, while the service is busy or unreachable.
struct BackendClient: Sendable {
    /// The maximum size of a response other than a blob.
    static let documentBytesMax = 1 << 20
    static let messageLengthMax: Int = 500

    /// The backend's name in error messages.
    let backend: String
    let client: HTTPClient
    let backoff: Backoff

    /// `attemptsMax` bounds the attempts of one request, in addition to `limits.retryTimeout`.
    init(backend: String, limits: HTTPLimits, attemptsMax: Int = .max, environment: HTTPEnvironment = .process) {
        self.backend = backend
        client = HTTPClient(limits: limits, environment: environment)
        backoff = Backoff(limits, attemptsMax: attemptsMax)
    }

    /// Sends a request until the response is not retryable.
    ///
    /// `make` creates the request for each attempt.
    func send(_ make: @Sendable () async throws -> HTTPRequest) async throws -> HTTPResponse {
        do {
            return try await client.send(retrying: backoff, make)
        } catch let failure as HTTPError {
            throw RemoteCacheError.unreachable(failure.description, backend: backend)
        }
    }

    /// Reads the whole body of a response, up to `bytesMax`.
    func body(of response: HTTPResponse, bytesMax: Int = documentBytesMax) async throws -> [UInt8] {
        do {
            if let bytes = try await response.bytes(upTo: bytesMax) { return bytes }
        } catch let failure as HTTPError {
            throw RemoteCacheError.unreachable(failure.description, backend: backend)
        }
        throw RemoteCacheError.malformed("a response is larger than \(bytesMax) bytes", backend: backend)
    }

    /// Like `body`, but throws unless the status is 200.
    func document(_ response: HTTPResponse, bytesMax: Int = documentBytesMax) async throws -> [UInt8] {
        guard response.status == 200 else { throw await responseError(response) }
        return try await body(of: response, bytesMax: bytesMax)
    }

    /// Converts an unsuccessful response to an error.
    func responseError(_ response: HTTPResponse) async -> RemoteCacheError {
        error(status: response.status, body: await errorText(of: response))
    }

    /// Returns the body of an unsuccessful response; empty if it cannot be read.
    func errorText(of response: HTTPResponse) async -> String {
        String(decoding: (try? await body(of: response)) ?? [], as: UTF8.self)
    }

    func error(status: Int, body: String) -> RemoteCacheError {
        let message = String(Self.message(in: body).prefix(Self.messageLengthMax))
        return .httpStatus(status: status, message: message, backend: backend)
    }

    /// Extracts the human-readable message from an XML or JSON error body.
    static func message(in body: String) -> String {
        let xml: XMLElements = XMLElements(body.utf8)
        if let code = xml["Code"] { return [code, xml["Message"]].compactMap(\.self).joined(separator: ": ") }
        if let object = try? JSONDecoder().decode([String: String].self, from: Data(body.utf8)),
            let message = object["msg"] ?? object["message"] ?? object["code"]
        {
            return message
        }
        return body.trimmingCharacters(in: .whitespacesAndNewlines)
    }

    // MARK: Blobs

    /// Downloads `size` bytes in order, and resumes at the same offset after a broken connection.
    ///
    /// `open` requests the bytes from an offset.
    func download(
        size: Int64, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void,
        _ open: (_ offset: Int64) async throws -> HTTPResponse
    ) async throws {
        var offset: Int64 = 0
        var resumes = backoff
        while offset < size {
            let start = offset
            let response: HTTPResponse = try await open(start)
            guard var skip = response.bytes(before: offset) else { throw await responseError(response) }
            do {
                for try await bytes in response.body {
                    let drop = min(skip, Int64(bytes.count))
                    skip -= drop
                    guard drop < Int64(bytes.count) else { continue }
                    let rest = drop == 0 ? bytes : Array(bytes.dropFirst(Int(drop)))
                    guard offset + Int64(rest.count) <= size else {
                        throw RemoteCacheError.malformed(
                            "a blob is longer than its declared \(size) bytes", backend: backend)
                    }
                    try await piece(rest)
                    offset += Int64(rest.count)
                }
            } catch let failure as HTTPError {
                if offset > start { resumes = backoff }
                guard try await resumes.wait(after: failure.retryReason) else {
                    throw RemoteCacheError.unreachable(failure.description, backend: backend)
                }
                continue
            }
            guard offset == size else {
                throw RemoteCacheError.malformed("a blob has \(offset) bytes instead of \(size)", backend: backend)
            }
        }
    }
}
