import Foundation
import HTTP
import OCI
import RegistryFixtures
import Synchronization
import Testing

@testable import RemoteCache

private let minio = ProcessInfo.processInfo.environment["PEERBUILD_TEST_MINIO"]

/// Multipart uploads to a real MinIO.
@Suite(.enabled(if: minio != nil, "set PEERBUILD_TEST_MINIO"), .timeLimit(.minutes(3))) struct S3ClientTests {
    /// Two whole parts and a short one.
    private static let content = Array([1, 2, 3, 4].map { Data(repeating: $0, count: 3 << 20) }.reduce(Data(), +))

    private static func withBucket(_ body: (S3Client) async throws -> Void) async throws {
        let directory = NSTemporaryDirectory() + "peerbuild-minio-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: directory + "/data", withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: directory) }
        let (server, address) = (Process(), "127.0.0.1:\(try DockerRegistry.freePort())")
        server.executableURL = minio.map { URL(filePath: $0) }
        server.arguments = ["server", "--address", address, directory + "/data"]
        server.environment = [
            "HOME": directory, "MINIO_ROOT_USER": "test", "MINIO_ROOT_PASSWORD": "test-secret", "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        ]
        (server.standardOutput, server.standardError) = (FileHandle.nullDevice, FileHandle.nullDevice)
        try server.run()
        defer {
            kill(server.processIdentifier, SIGKILL)
            server.waitUntilExit()
        }
        let attributes = RemoteCacheAttributes(values: [
            "bucket": "cache", "region": "us-east-1", "access_key_id": "test", "secret_access_key": "test-secret",
            "endpoint_url": "http://" + address, "use_path_style": "true",
        ])
        var client = S3Client(try S3Options(attributes), limits: HTTPLimits(), environment: [:])
        (client.partBytes, client.copyBytesMax) = (5 << 20, 5 << 20)
        // Each attempt to create the bucket has its own backoff.
        while (try? await client.send("PUT", "", body: HTTPBody([])).status) != 200 { try Task.checkCancellation() }
        try await body(client)
    }

    @Test func `a large object is uploaded and refreshed in parts`() async throws {
        try await Self.withBucket { client in
            let (key, size) = ("blobs/sha256:1", Int64(Self.content.count))
            let read = Mutex(DigestHasher())
            try await client.put(key, HTTPBody(Self.content), digest: Digest.of(Self.content))
            #expect(try await client.send("HEAD", key).header("ETag")?.hasSuffix("-3\"") == true)
            var copier = client
            copier.partBytes = 6 << 20
            try await copier.touch(key, size: size)
            #expect(try await client.send("HEAD", key).header("ETag")?.hasSuffix("-2\"") == true)
            try await client.read(key, size: size) { piece in read.withLock { $0.update(piece) } }
            #expect(read.withLock { $0.finish() } == Digest.of(Self.content))
        }
    }

    /// The first pass over the content computes its digests, and the second one sends it.
    @Test(arguments: [1, 2]) func `damaged content leaves neither an object nor parts`(fromPass: Int) async throws {
        try await Self.withBucket { client in
            let intact = HTTPBody(Self.content)
            let passes = Atomic(0)
            let damaged = HTTPBody(size: intact.size) { offset, count in
                var bytes = try intact.read(offset, count)
                if offset == 0, passes.add(1, ordering: .relaxed).newValue >= fromPass { bytes[0] = 0 }
                return bytes
            }
            await #expect(throws: RemoteCacheError.self) {
                try await client.put("blob", damaged, digest: Digest.of(Self.content))
            }
            #expect(try await client.send("HEAD", "blob").status == 404)
            let uploads = try await client.requests.document(client.send("GET", "", query: "prefix=blob&uploads="))
            #expect(!String(decoding: uploads, as: UTF8.self).contains("<Upload>"))
        }
    }
}
