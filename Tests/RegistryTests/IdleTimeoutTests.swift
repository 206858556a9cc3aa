import OCI
import Registry
import RegistryFixtures
import Synchronization
import Testing

/// A registry, token server or mirror that accepts connections and then hangs.
@Suite struct IdleTimeoutTests {
    private static let blob = RegistryFixture.blob(Array("layer".utf8))

    private static func client(_ hosts: [String: RegistryHostConfiguration] = [:]) -> RegistryClient {
        RegistryFixture.client(hosts, answerTimeout: .milliseconds(200))
    }

    @Test(arguments: [-1, 3])
    func `a request that hangs before or during the response is retried once, then times out`(
        silentAfter: Int
    ) async throws {
        let server = try await LoopbackHTTPServer.start { _ in
            LoopbackHTTPServer.Response(200, body: Array("layer".utf8), silentAfter: silentAfter)
        }
        let client = Self.client()
        let notices = Mutex<Set<String>>([])
        let repository = client.repository(
            of: try Reference(parsing: "\(server.host)/app:1"), credentials: AnonymousCredentials()
        ) { text, _ in notices.withLock { _ = $0.insert(text) } }
        let error = await #expect(throws: RegistryError.self) { try await repository.download(Self.blob) { _ in } }
        #expect(error?.kind == .timedOut)
        #expect(error?.description.contains("\(server.host) timed out: the server sent nothing for") == true)
        #expect(server.requests.count == 2)
        #expect(notices.withLock(\.self) == ["waiting for \(server.host)"])
        client.shutdown()
        try await server.stop()
    }

    @Test func `a token server that hangs is named in the error`() async throws {
        let tokens = try await LoopbackHTTPServer.start { _ in LoopbackHTTPServer.Response(200, silentAfter: -1) }
        let server = try await LoopbackHTTPServer.start { _ in
            LoopbackHTTPServer.Response(401, headers: [("WWW-Authenticate", "Bearer realm=\"http://\(tokens.host)/\"")])
        }
        let client = Self.client()
        let repository = client.repository(
            of: try Reference(parsing: "\(server.host)/app:1"), credentials: AnonymousCredentials())
        let error = await #expect(throws: RegistryError.self) { try await repository.resolve() }
        #expect(error?.kind == .timedOut)
        #expect(error?.host == tokens.host)
        client.shutdown()
        try await server.stop()
        try await tokens.stop()
    }

    @Test func `a mirror that hangs is skipped`() async throws {
        let mirror = try await LoopbackHTTPServer.start { _ in LoopbackHTTPServer.Response(200, silentAfter: -1) }
        let server = try await LoopbackHTTPServer.start { _ in
            LoopbackHTTPServer.Response(200, body: Array("layer".utf8))
        }
        let client = Self.client([server.host: RegistryHostConfiguration(mirrors: [mirror.host])])
        let repository = client.repository(
            of: try Reference(parsing: "\(server.host)/app:1"), credentials: AnonymousCredentials())
        #expect(try await repository.readBlob(Self.blob) == Array("layer".utf8))
        #expect(mirror.requests.count == 1)
        client.shutdown()
        try await server.stop()
        try await mirror.stop()
    }
}
