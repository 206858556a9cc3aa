import Foundation
import HTTP
import Interfaces
import OCI
import RegistryFixtures
import Synchronization
import Testing

@testable import RemoteCache

/// Tests the `gha` cache backend against a fake GitHub cache service.
@Suite struct GitHubCacheTests {
    private func options(_ host: String) throws -> GitHubCacheOptions {
        let attributes = ["token": GitHubCacheServer.token, "url_v2": "http://\(host)/", "scope": "test"]
        return try GitHubCacheOptions(RemoteCacheAttributes(values: attributes))
    }

    @Test func `a cache round-trips, and a later export replaces it`() async throws {
        let service = GitHubCacheServer()
        let server = try await LoopbackHTTPServer.start { service.answer($0) }
        let cache = try GitHubCache(options(server.host))
        #expect(try await cache.caches().isEmpty)
        _ = try await ExchangedCache().exchange(cache, cache)
        _ = try await cache.finish(CacheConfig(), blobs: [:])
        #expect(try await cache.caches().map(\.config) == [CacheConfig()])
        let branch = Digest.of("refs/heads/main".utf8).hex.prefix(8)
        let keys = service.stored.map(\.key)
        #expect(keys.suffix(2) == ["index-test-1-\(branch)#1", "index-test-1-\(branch)#2"])
        try await server.stop()
    }

    @Test func `the largest version number of a config does not overflow`() async throws {
        let service = GitHubCacheServer()
        let server = try await LoopbackHTTPServer.start { service.answer($0) }
        let key = GitHubCache.configKey("test", branch: "refs/heads/main")
        #expect(try await GitHubService(options(server.host)).save("\(key)\(Int.max)", HTTPBody([1])))
        _ = try await GitHubCache(options(server.host)).finish(CacheConfig(), blobs: [:])
        #expect(service.stored.last?.key == key + "1")
        try await server.stop()
    }

    @Test func `a blob that is lost before its upload reserves no key`() async throws {
        struct Lost: Error {}
        let service = GitHubCacheServer()
        let server = try await LoopbackHTTPServer.start { service.answer($0) }
        let cache = try GitHubCache(options(server.host))
        let blob = Descriptor(mediaType: "application/octet-stream", digest: Digest.of([1]), size: 1)
        await #expect(throws: Lost.self) { try await cache.write(blob) { throw Lost() } }
        #expect(service.stored.isEmpty)
        try await server.stop()
    }

    @Test func `a large blob is uploaded in blocks, and only once`() async throws {
        let server = GitHubCacheServer()
        let http = try await LoopbackHTTPServer.start { server.answer($0) }
        var service = GitHubService(try options(http.host))
        service.partBytes = 10
        let bytes = Array("a blob of more than two blocks".utf8)
        #expect(try await service.save("key", HTTPBody(bytes + [0])))
        #expect(try await !service.save("key", HTTPBody(bytes)))
        #expect(server.stored.map(\.bytes) == [bytes + [0]])
        #expect(http.requests.filter { $0.target.contains("comp=block&") }.map(\.body.count) == [10, 10, 10, 1])
        try await http.stop()
    }

    /// The response is that of github.com/actions/toolkit/pull/2429, where a denied write is only a warning.
    @Test func `a read-only token makes a refused export a warning with the reason`() async throws {
        let reason = "cache write denied: token has no writable scopes"
        let server = try await LoopbackHTTPServer.start { _ in
            .init(200, body: Array(#"{"ok":false,"message":"\#(reason)"}"#.utf8))
        }
        let error = await #expect(throws: RemoteCacheError.self) {
            try await GitHubCache(options(server.host)).finish(CacheConfig(), blobs: [:])
        }
        #expect(error?.description.hasSuffix("failed to reserve cache: " + reason) == true)
        for permission in [1, 3] {
            let claims = #"{"ac":"[{\"Scope\":\"refs/heads/main\",\"Permission\":\#(permission)}]"}"#
            let token = "e30.\(Data(claims.utf8).base64EncodedString()).c2ln"
            let option = CacheOption(type: "gha", attributes: ["token": token, "url_v2": "http://" + server.host])
            #expect(try CacheTarget(exporting: option).ignoresErrors == (permission == 1))
        }
        try await server.stop()
    }

    @Test func `the branch scopes are read from the token`() throws {
        let token = try GitHubToken(GitHubCacheServer.token)
        #expect(token.scopes.map(\.name) == ["refs/heads/main"])
        #expect(token.scopes.map(\.isWritable) == [true])
        #expect(token.writableScope == "refs/heads/main")
        for wrong in ["", "a.b.c", "e30.e30.e30"] {
            #expect(throws: CacheOptionError.self) { try GitHubToken(wrong) }
        }
    }
}
