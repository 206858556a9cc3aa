import HTTP
import Interfaces
import OCI
import Registry
import RegistryFixtures
import Synchronization
import Testing

/// The parts of token authentication that BuildKit v0.33 and containerd v2 support beyond the basic flow.
@Suite struct TokenFlowTests {
    private typealias Response = LoopbackHTTPServer.Response

    private static let body = Array("private".utf8)
    private static let credentials = RegistryCredentials(username: "me", secret: "secret")

    private static func challenge(
        _ request: LoopbackHTTPServer.Request, realm: String? = nil, scope: String = ""
    ) -> Response {
        let realm = realm ?? "http://\(request.header("Host") ?? "")/token"
        return Response(401, headers: [("WWW-Authenticate", #"Bearer realm="\#(realm)",scope="\#(scope)""#)])
    }

    private static func token(_ text: String) -> Response { Response(200, body: Array(#"{"token":"\#(text)"}"#.utf8)) }

    private static func repository(
        _ server: LoopbackHTTPServer, _ client: RegistryClient,
        _ credentials: any CredentialSource = AnonymousCredentials()
    ) throws -> Repository {
        client.repository(of: try Reference(parsing: "\(server.host)/app:1"), credentials: credentials)
    }

    private let client = RegistryFixture.client()
    private let blob = RegistryFixture.blob(body)

    @Test func `a token gets the scopes of every challenge`() async throws {
        let server = try await LoopbackHTTPServer.start { request in
            if request.target.hasPrefix("/token") { return Self.token(request.target) }
            for name in ["company", "shared"] where request.header("Authorization")?.contains(name) != true {
                return Self.challenge(request, scope: "repository:\(name):pull repository:app:pull")
            }
            return Response(200, body: Self.body)
        }
        let repository = try Self.repository(server, client)
        for _ in 0..<2 { #expect(try await repository.readBlob(blob) == Self.body) }
        let tokens = server.requests.map(\.target).filter { $0.hasPrefix("/token") }
        let scopes = ["app", "company", "shared"].map { "scope=repository%3A\($0)%3Apull" }
        #expect(tokens.count == 2 && tokens.last == "/token?" + scopes.joined(separator: "&"))
        try await server.stop()
    }

    @Test func `the next client gets no second challenge, and never the token of the first`() async throws {
        let issued = Mutex(0)
        let server = try await LoopbackHTTPServer.start { request in
            guard request.target.hasPrefix("/token") else {
                return request.header("Authorization") == nil ? Self.challenge(request) : Response(200, body: Self.body)
            }
            issued.withLock { $0 += 1 }
            return Self.token("\(issued.withLock(\.self))")
        }
        for _ in 0..<2 { #expect(try await Self.repository(server, client).readBlob(blob) == Self.body) }
        let headers = server.requests.filter { !$0.target.hasPrefix("/token") }.map { $0.header("Authorization") }
        #expect(headers == [nil, "Bearer 1", "Bearer 2"])
        try await server.stop()
    }

    @Test func `a registry that has replaced its token server is asked again`() async throws {
        let realm = Mutex("/token1")
        let server = try await LoopbackHTTPServer.start { request in
            let current = realm.withLock(\.self)
            if request.target.hasPrefix("/token") {
                return request.target.hasPrefix(current) ? Self.token(current) : Response(404)
            }
            guard request.header("Authorization") != "Bearer " + current else { return Response(200, body: Self.body) }
            return Self.challenge(request, realm: "http://\(request.header("Host") ?? "")\(current)")
        }
        for next in ["/token1", "/token2"] {
            realm.withLock { $0 = next }
            #expect(try await Self.repository(server, client).readBlob(blob) == Self.body)
        }
        try await server.stop()
    }

    @Test func `a remembered challenge costs a wrong password no further attempt`() async throws {
        let server = try await LoopbackHTTPServer.start { request in
            request.target.hasPrefix("/token") ? Response(401) : Self.challenge(request)
        }
        var attempts: [Int] = []
        for _ in 0..<2 {
            let repository = try Self.repository(server, client, ClosureCredentials { _ in Self.credentials })
            await #expect(throws: RegistryError.self) { try await repository.readBlob(blob) }
            attempts.append(server.requests.count { $0.target.hasPrefix("/token") })
        }
        #expect(attempts[0] > 0 && attempts[1] == 2 * attempts[0])
        try await server.stop()
    }

    @Test func `a revoked token is replaced, and retries end if the registry rejects all tokens`() async throws {
        let issued = Mutex(0)
        let valid = Mutex(1)
        let server = try await LoopbackHTTPServer.start { request in
            guard request.target.hasPrefix("/token") else {
                let isValid = request.header("Authorization") == "Bearer \(valid.withLock(\.self))"
                return isValid ? Response(200, body: Self.body) : Self.challenge(request)
            }
            issued.withLock { $0 += 1 }
            return Self.token("\(issued.withLock(\.self))")
        }
        let repository = try Self.repository(server, client)
        for number in [1, 2] {
            valid.withLock { $0 = number }
            #expect(try await repository.readBlob(blob) == Self.body)
        }
        valid.withLock { $0 = 0 }
        let error = await #expect(throws: RegistryError.self) { try await repository.readBlob(blob) }
        #expect(error?.kind == .unauthorized)
        #expect(issued.withLock(\.self) == 3)
        try await server.stop()
    }

    @Test(arguments: [401, 404, 405])
    func `a token server without GET gets the password by POST`(status: Int) async throws {
        let server = try await LoopbackHTTPServer.start { request in
            guard request.target.hasPrefix("/token") else {
                return request.header("Authorization") == "Bearer good"
                    ? Response(200, body: Self.body) : Self.challenge(request)
            }
            let isGrant = request.body.starts(with: "grant_type=password&username=me&password=secret&".utf8)
            return isGrant ? Self.token("good") : Response(status)
        }
        let repository = try Self.repository(server, client, ClosureCredentials { _ in Self.credentials })
        #expect(try await repository.readBlob(blob) == Self.body)
        try await server.stop()
    }

    @Test func `after a redirect, the other registry receives only its own credentials`() async throws {
        let other = try await LoopbackHTTPServer.start { request in
            if request.target.hasPrefix("/token") { return Self.token("other") }
            return request.header("Authorization") == "Bearer other"
                ? Response(200, body: Self.body) : Self.challenge(request, scope: "repository:moved:pull")
        }
        let server = try await LoopbackHTTPServer.start { request in
            request.header("Authorization") == nil
                ? Response(401, headers: [("WWW-Authenticate", "Basic realm=x")])
                : Response(307, headers: [("Location", "http://\(other.host)/v2/moved/blobs/x")])
        }
        let credentials = ClosureCredentials {
            $0 == other.host ? RegistryCredentials(username: "o", secret: "o") : Self.credentials
        }
        #expect(try await Self.repository(server, client, credentials).readBlob(blob) == Self.body)
        #expect(other.requests.map { $0.header("Authorization") } == [nil, "Basic bzpv", "Bearer other"])
        for server in [server, other] { try await server.stop() }
    }

    @Test(arguments: ["401", "403", "unreachable"])
    func `the client's token is used if the node's is rejected, and counts as credentials`(
        failure: String
    ) async throws {
        let realm = failure == "unreachable" ? "http://127.0.0.1:\(try DockerRegistry.freePort())/" : nil
        let server = try await LoopbackHTTPServer.start { request in
            if request.target.hasPrefix("/token") { return Self.token("anonymous") }
            switch request.header("Authorization") {
            case "Bearer client": return Response(200, body: Self.body)
            case "Bearer anonymous" where failure == "403": return Response(403)
            default: return Self.challenge(request, realm: realm)
            }
        }
        let requested = Mutex<[[String]]>([])
        let source = ClosureCredentials { _ in
            nil
        } token: { request in
            guard !request.needsLogin else { return nil }
            requested.withLock { $0.append([request.host] + request.scopes) }
            return RegistryToken(text: "client")
        }
        let credentials = RecordingCredentials(source)
        let repository = try Self.repository(server, client, credentials)
        for _ in 0..<2 { #expect(try await repository.readBlob(blob) == Self.body) }
        #expect(requested.withLock(\.self) == [[server.host, "repository:app:pull"]])
        #expect(credentials.credentialHashes.count == 1)
        try await server.stop()
    }

    /// A client that has a login, and fails the test if it is asked for its password.
    private struct TokenClient: CredentialSource {
        static let login: Digest = Digest.of([1])
        let fetch: @Sendable () throws -> String

        func credentials(forHost host: String) -> RegistryCredentials? {
            Issue.record("the node has asked for the password")
            return nil
        }

        func loginFingerprint(forHost host: String) -> Digest? { Self.login }

        func token(for request: RegistryTokenRequest) throws -> RegistryToken? {
            var token: RegistryToken = RegistryToken(text: try fetch())
            token.login = Self.login
            return token
        }
    }

    private struct ClientError: Error, CustomStringConvertible {
        let description: String
    }

    @Test func `an access with the client's token is recorded under the login that it can present later`() async throws
    {
        let server = try await LoopbackHTTPServer.start { request in
            request.header("Authorization") == "Bearer good" ? Response(200, body: Self.body) : Self.challenge(request)
        }
        let credentials: RecordingCredentials = RecordingCredentials(TokenClient { "good" })
        let repository: Repository = try Self.repository(server, client, credentials)
        #expect(try await repository.readBlob(blob) == Self.body)
        #expect(credentials.credentialHashes == [CredentialsHash(digest: TokenClient.login)])
        #expect(try await repository.credentialHashes() == credentials.credentialHashes)
        try await server.stop()
    }

    @Test(arguments: [(401, RegistryError.Kind.unauthorized), (403, .denied)])
    func `a registry that rejects the client's token does not cause a request for the password`(
        status: Int, kind: RegistryError.Kind
    ) async throws {
        let server = try await LoopbackHTTPServer.start { request in
            request.header("Authorization") != nil && status == 403 ? Response(403) : Self.challenge(request)
        }
        let repository: Repository = try Self.repository(server, client, TokenClient { "weak" })
        let error = await #expect(throws: RegistryError.self) { try await repository.readBlob(blob) }
        #expect(error?.kind == kind)
        try await server.stop()
    }

    @Test(arguments: [
        (
            "unexpected status from GET request to https://a.test:443/t: 401 Unauthorized",
            RegistryError.Kind.unauthorized
        ),
        ("failed to fetch oauth token: unexpected status: 403 Forbidden", .denied),
    ])
    func `a token server's refusal of the client is the registry's error`(
        message: String, kind: RegistryError.Kind
    ) async throws {
        let server = try await LoopbackHTTPServer.start { Self.challenge($0) }
        let repository: Repository = try Self.repository(
            server, client, TokenClient { throw ClientError(description: message) })
        let error = await #expect(throws: RegistryError.self) { try await repository.readBlob(blob) }
        #expect(error?.kind == kind)
        try await server.stop()
    }

    @Test func `the client is asked again after its token server has failed`() async throws {
        let server = try await LoopbackHTTPServer.start { request in
            request.header("Authorization") == "Bearer good" ? Response(200, body: Self.body) : Self.challenge(request)
        }
        let hasFailed: Mutex<Bool> = Mutex(false)
        let source: TokenClient = TokenClient {
            if hasFailed.withLock({ exchange(&$0, with: true) }) { return "good" }
            throw ClientError(description: "unexpected status: 503 Service Unavailable")
        }
        #expect(try await Self.repository(server, client, source).readBlob(blob) == Self.body)
        try await server.stop()
    }

    @Test(arguments: [("token", "", 1), ("", "token", 1), ("", "", 0)])
    func `a login is private if it has a user name or a password`(
        user: String, secret: String, count: Int
    )
        async throws
    {
        let credentials = RecordingCredentials(
            ClosureCredentials { _ in RegistryCredentials(username: user, secret: secret) })
        _ = try await credentials.credentials(forHost: "registry.test")
        #expect(credentials.credentialHashes.count == count)
    }

    @Test func `a layer is uploaded when the token server refuses the scope of a cross-repository mount`() async throws
    {
        let server = try await LoopbackHTTPServer.start { request in
            if request.target.hasPrefix("/token") {
                return request.target.contains("base") ? Response(403) : Self.token("good")
            }
            guard request.header("Authorization") == "Bearer good" else { return Self.challenge(request) }
            let status = ["HEAD": 404, "POST": 202, "PUT": 201][request.method] ?? 405
            return Response(status, headers: [("Location", "/upload")])
        }
        let outcome = try await Self.repository(server, client).upload(blob, mountSources: ["base"]) {
            HTTPBody(Self.body)
        }
        #expect(outcome == .uploaded && server.requests.last?.body == Self.body)
        try await server.stop()
    }
}
