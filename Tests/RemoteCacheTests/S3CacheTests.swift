import Foundation
import HTTP
import Interfaces
import OCI
import RegistryFixtures
import Synchronization
import Testing

@testable import RemoteCache

/// Tests the `s3` cache backend against a fake S3 server.
@Suite struct S3CacheTests {
    /// Starts a server that stores objects by path and rejects every third request as busy.
    private static func server() async throws -> LoopbackHTTPServer {
        let objects = Mutex<[String: [UInt8]]>([:])
        let count = Mutex(0)
        return try await LoopbackHTTPServer.start { request in
            let isBusy = count.withLock { count in
                count += 1
                return count % 3 == 0
            }
            guard !isBusy else { return .init(503, headers: [("Retry-After", "0")]) }
            guard request.header("Authorization")?.hasPrefix("AWS4-HMAC-SHA256 Credential=id/") == true,
                request.header("x-amz-content-sha256") == Digest.of(request.body).hex
            else { return .init(403, body: Array("<Error><Code>SignatureDoesNotMatch</Code></Error>".utf8)) }
            return objects.withLock { objects in
                switch request.method {
                case "PUT":
                    objects[request.target] = request.body
                    return .init(200)
                case "HEAD", "GET":
                    guard let object = objects[request.target] else { return .init(404) }
                    return .init(200, headers: [("Last-Modified", "Sun, 06 Nov 2089 08:49:37 GMT")], body: object)
                default: return .init(405)
                }
            }
        }
    }

    private func cache(_ host: String, _ more: [String: String] = [:]) throws -> S3Cache {
        let attributes = [
            "bucket": "b", "region": "r", "access_key_id": "id", "secret_access_key": "s",
            "endpoint_url": "http://\(host)", "use_path_style": "true", "name": "main;feature",
        ]
        return S3Cache(try S3Options(RemoteCacheAttributes(values: attributes.merging(more) { $1 })))
    }

    @Test func `a cache round-trips through a bucket under each of its names`() async throws {
        let server = try await Self.server()
        _ = try await ExchangedCache().exchange(cache(server.host), cache(server.host, ["name": "feature"]))
        #expect(server.requests.contains { $0.target == "/b/manifests/main" })
        #expect(server.requests.contains { $0.target == "/b/blobs/sha256%3A" + Digest.of(ExchangedCache.low).hex })
        #expect(try await cache(server.host, ["name": "other"]).caches().isEmpty)
        try await server.stop()
    }

    @Test func `the node's environment supplies only the options that the request omits`() async throws {
        let server = try await Self.server()
        let environment = [
            "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "s", "AWS_BUCKET": "other", "AWS_REGION": "here",
            "AWS_ENDPOINT_URL_S3": "http://" + server.host,
        ]
        func cache(_ more: [String: String]) throws -> S3Cache {
            let attributes = RemoteCacheAttributes(
                values: ["bucket": "b", "use_path_style": "true"].merging(more) { $1 })
            return S3Cache(try S3Options(attributes, environment: environment), environment: environment)
        }
        #expect(try await cache([:]).caches().isEmpty)
        #expect(server.requests.last?.target == "/b/manifests/buildkit")
        #expect(server.requests.last?.header("Authorization")?.contains("/here/s3/") == true)
        await #expect(throws: RemoteCacheError.self) {
            try await cache(["access_key_id": "stranger", "secret_access_key": "s"]).caches()
        }
        try await server.stop()
    }

    /// MinIO 2025-01-20 answers 404 to some of several simultaneous copies of an object onto itself.
    @Test(arguments: [true, false]) func `after a failed refresh, a blob counts if it is still there`(
        stays: Bool
    )
        async throws
    {
        let isPresent = Atomic(true)
        let server = try await LoopbackHTTPServer.start { request in
            if request.method == "PUT" { isPresent.store(stays, ordering: .relaxed) }
            guard request.method == "HEAD", isPresent.load(ordering: .relaxed) else { return .init(404) }
            return .init(200, headers: [("Last-Modified", "Sun, 06 Nov 1994 08:49:37 GMT")])
        }
        let blob = Descriptor(mediaType: MediaType.ociLayer, digest: Digest.of([1]), size: 1)
        #expect(try await cache(server.host).has(blob) == stays)
        try await server.stop()
    }

    /// `rclone serve s3` 1.73.3 sends a range with status 200.
    @Test(arguments: [(206, 6), (200, 6), (206, 2)])
    func `a blob download resumes after a broken connection`(status: Int, start: Int) async throws {
        let bytes = Array("a blob that comes in two parts".utf8)
        let server = try await LoopbackHTTPServer.start { request in
            guard let range = request.header("Range") else { return .init(200, body: bytes, cutAfter: 6) }
            guard range == "bytes=6-" else { return .init(416) }
            return .init(status, headers: [("Content-Range", "bytes \(start)-29/30")], body: Array(bytes[start...]))
        }
        let read = Mutex<[UInt8]>([])
        let blob = Descriptor(mediaType: MediaType.ociLayer, digest: Digest.of(bytes), size: Int64(bytes.count))
        try await cache(server.host).read(blob) { piece in read.withLock { $0 += piece } }
        #expect(read.withLock(\.self) == bytes)
        try await server.stop()
    }

    @Test func `an error includes the service's message`() async throws {
        let server = try await Self.server()
        let error = await #expect(throws: RemoteCacheError.self) {
            try await cache(server.host, ["access_key_id": "stranger"]).caches()
        }
        #expect(error?.description.contains("returned status 403: SignatureDoesNotMatch") == true)
        try await server.stop()
    }

    /// The example of "Authenticating Requests: Using the Authorization Header", "GET Object".
    @Test func `the request signature matches the example in the AWS documentation`() {
        let keys = S3Options.Keys(
            id: "AKIAIOSFODNN7EXAMPLE", secret: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", sessionToken: nil)
        let headers = AWSSignature(keys: keys, region: "us-east-1").sign(
            "GET", path: "/test.txt", headers: ["host": "examplebucket.s3.amazonaws.com", "range": "bytes=0-9"],
            payload: Digest.of([]), time: "20130524T000000Z")
        #expect(
            headers["authorization"]?.hasSuffix(
                "Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41") == true)
    }
}
