import Foundation
import HTTP
import OCI
import RegistryFixtures
import Synchronization
import Testing

@testable import RemoteCache

/// The responses are those that the AWS SDK for Go repeats: `aws/retry/standard.go`, `aws/retry/middleware.go` and
/// `service/s3/internal/customizations/handle_200_error.go`.
@Suite struct AWSRetryTests {
    private static func error(_ code: String) -> [UInt8] { Array("<Error><Code>\(code)</Code></Error>".utf8) }

    private func client(_ server: LoopbackHTTPServer, _ file: AWSProfileFile) throws -> S3Client {
        var limits = HTTPLimits()
        limits.retryDelay = .milliseconds(1)
        var options = try S3Options(
            bucket: "cache", region: nil, endpoint: "http://" + server.host, environment: file.environment)
        options.attemptsMax = 4
        return S3Client(options, limits: limits, environment: file.environment)
    }

    @Test(arguments: [
        (400, "RequestTimeout", 4), (400, "SlowDown", 4), (503, "SlowDown", 4), (200, "InternalError", 4),
        (403, "AccessDenied", 1), (400, "ExpiredToken", 1), (403, "RequestTimeTooSkewed", 1), (404, "NoSuchBucket", 1),
    ])
    func `only a passing error is retried, and the last one is reported`(
        status: Int, code: String, attempts: Int
    ) async throws {
        let server = try await LoopbackHTTPServer.start { _ in .init(status, body: Self.error(code)) }
        let file = try AWSProfileFile(keyID: "id")
        let error = await #expect(throws: RemoteCacheError.self) {
            try await client(server, file).put("key", HTTPBody([1]), digest: Digest.of([1]))
        }
        #expect(error?.description.contains(code) == true)
        #expect(server.requests.count == attempts)
        withExtendedLifetime(file) {}
        try await server.stop()
    }

    @Test(arguments: ["GET", "HEAD"]) func `requests adopt the clock of a server that refuses their time`(
        method: String
    ) async throws {
        let server = try await LoopbackHTTPServer.start { request in
            request.header("x-amz-date")?.hasPrefix("19941106T") == true
                ? .init(200)
                : .init(
                    403, headers: [("Date", "Sun, 06 Nov 1994 08:49:37 GMT")], body: Self.error("RequestTimeTooSkewed"))
        }
        let file = try AWSProfileFile(keyID: "id")
        let client = try client(server, file)
        for _ in 0..<2 { #expect(try await client.send(method, "key").status == 200) }
        #expect(server.requests.count == 3)
        withExtendedLifetime(file) {}
        try await server.stop()
    }

    /// Amazon S3 answers expired temporary keys with status 400 and `ExpiredToken`.
    @Test(arguments: ["GET", "HEAD"]) func `a request with expired keys is repeated with those of the file`(
        method: String
    ) async throws {
        let valid = Mutex("first")
        let server = try await LoopbackHTTPServer.start { request in
            request.header("Authorization")?.contains("=\(valid.withLock { $0 })/") == true
                ? .init(200) : .init(400, body: Self.error("ExpiredToken"))
        }
        let file = try AWSProfileFile(keyID: "first")
        let client = try client(server, file)
        #expect(try await client.send(method, "key").status == 200)
        try file.write(keyID: "second")
        valid.withLock { $0 = "second" }
        #expect(try await client.send(method, "key").status == 200)
        withExtendedLifetime(file) {}
        try await server.stop()
    }
}
