import Foundation
import HTTP
import OCI
import Registry
import RegistryFixtures
import Synchronization
import Testing

/// Registries that are busy, slow or restarting.
@Suite struct RegistryRetryTests {
    private static let bytes = Array("a layer of some bytes".utf8)
    private static let blob = RegistryFixture.blob(bytes)

    private static func repository(_ server: LoopbackHTTPServer, _ client: RegistryClient) throws -> Repository {
        client.repository(of: try Reference(parsing: "\(server.host)/app:1"), credentials: AnonymousCredentials())
    }

    /// A server that takes a second for `method` on a blob, and responds at once to other requests.
    private static func slow(_ method: String) async throws -> LoopbackHTTPServer {
        try await LoopbackHTTPServer.start { request in
            if request.method == method, request.target.contains("/blobs/") {
                _ = DispatchSemaphore(value: 0).wait(timeout: .now() + 1)
            }
            let status = ["HEAD": 404, "POST": 202, "PUT": 201][request.method] ?? 200
            return .init(status, headers: [("Location", "/blobs/upload")], body: bytes)
        }
    }

    @Test func `a request is not repeated before Retry-After has passed`() async throws {
        let times = Mutex<[ContinuousClock.Instant]>([])
        let server = try await LoopbackHTTPServer.start { _ in
            times.withLock { times -> LoopbackHTTPServer.Response in
                times.append(.now)
                return times.count == 1 ? .init(429, headers: [("Retry-After", "1")]) : .init(200, body: Self.bytes)
            }
        }
        let client = RegistryFixture.client()
        #expect(try await Self.repository(server, client).readBlob(Self.blob) == Self.bytes)
        #expect(times.withLock { $0[1] - $0[0] } >= .seconds(1))
        client.shutdown()
        try await server.stop()
    }

    @Test(arguments: [false, true])
    func `a manifest is sent again only if its blob is being pushed by another client`(isPushed: Bool) async throws {
        let codes = (isPushed ? ["DIGEST_INVALID"] : []) + ["MANIFEST_BLOB_UNKNOWN"]
        let body = try JSONEncoder().encode(["errors": codes.map { ["code": $0] }])
        let puts = Mutex(0)
        let server = try await LoopbackHTTPServer.start { request in
            guard request.method == "PUT" else { return .init(404) }
            return puts.withLock { puts -> LoopbackHTTPServer.Response in
                puts += 1
                return puts == 1 ? .init(400, body: Array(body)) : .init(201)
            }
        }
        let client = RegistryFixture.client()
        let repository = try Self.repository(server, client)
        let result: Void? = try? await repository.putManifest(Self.bytes, mediaType: MediaType.ociManifest, as: "1")
        #expect((result != nil) == isPushed)
        client.shutdown()
        try await server.stop()
    }

    @Test func `a download that makes progress is resumed more often than a request is retried`() async throws {
        let server = try await LoopbackHTTPServer.start { request in
            let start = request.header("Range").flatMap { Int($0.dropFirst(6).dropLast()) } ?? 0
            return .init(start == 0 ? 200 : 206, body: Array(Self.bytes[start...]), cutAfter: 2)
        }
        let (client, pieces) = (RegistryFixture.client(), Pieces())
        try await Self.repository(server, client).download(Self.blob) { await pieces.add($0) }
        #expect(await pieces.bytes == Self.bytes)
        #expect(server.requests.count > 10)
        client.shutdown()
        try await server.stop()
    }

    @Test func `committing or fetching a blob may take longer than the response timeout`() async throws {
        let (committing, fetching) = (try await Self.slow("PUT"), try await Self.slow("GET"))
        let client = RegistryFixture.client(
            [committing.host: RegistryHostConfiguration(mirrors: [fetching.host])], answerTimeout: .milliseconds(400),
            blobTimeout: .seconds(30))
        try await Self.repository(committing, client).upload(Self.blob) { HTTPBody(Self.bytes) }
        try await Self.repository(fetching, client).download(Self.blob) { _ in }
        // The same holds for a mirror: the registry behind it is not queried.
        try await Self.repository(committing, client).download(Self.blob) { _ in }
        #expect(committing.requests.map(\.method) == ["HEAD", "POST", "PUT"])
        client.shutdown()
        for server in [committing, fetching] { try await server.stop() }
    }

    @Test(.timeLimit(.minutes(1))) func `a hanging mirror is skipped before the blob timeout`() async throws {
        let mirror = try await LoopbackHTTPServer.start { _ in .init(200, silentAfter: -1) }
        let server = try await LoopbackHTTPServer.start { _ in .init(200, body: Self.bytes) }
        let client = RegistryFixture.client(
            [server.host: RegistryHostConfiguration(mirrors: [mirror.host])], answerTimeout: .milliseconds(400),
            blobTimeout: .seconds(600))
        try await Self.repository(server, client).download(Self.blob) { _ in }
        client.shutdown()
        for server in [mirror, server] { try await server.stop() }
    }

    @Test func `an immutable tag accepts only its own manifest again, even after a lost response`()
        async throws
    {
        let stored = Mutex<Digest?>(nil)
        let server = try await LoopbackHTTPServer.start { request in
            stored.withLock { stored -> LoopbackHTTPServer.Response in
                guard request.method == "PUT" else {
                    guard let stored else { return .init(404) }
                    return .init(200, headers: [("Docker-Content-Digest", "\(stored)")])
                }
                guard stored == nil else { return .init(400) }
                stored = Digest.of(request.body)
                return .init(504)
            }
        }
        let client = RegistryFixture.client()
        let repository = try Self.repository(server, client)
        for _ in 0..<2 { try await repository.putManifest(Self.bytes, mediaType: MediaType.ociManifest, as: "1") }
        let error = await #expect(throws: RegistryError.self) {
            try await repository.putManifest([1], mediaType: MediaType.ociManifest, as: "1")
        }
        #expect(error?.status == 400)
        client.shutdown()
        try await server.stop()
    }
}
