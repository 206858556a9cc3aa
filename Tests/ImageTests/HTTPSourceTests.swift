import ClusterModel
import ContentStore
import Foundation
import HTTP
import Interfaces
import Logging
import OCI
import Registry
import RegistryFixtures
import Snapshots
import Synchronization
import Testing

@testable import Exporters
@testable import ImageSource

@Suite struct HTTPSourceTests {
    private static func withSource(
        _ answer: @escaping @Sendable (LoopbackHTTPServer.Request) -> LoopbackHTTPServer.Response,
        _ body: (LoopbackHTTPServer, ImageFixture, HTTPSource) async throws -> Void
    ) async throws {
        let server = try await LoopbackHTTPServer.start(answer)
        try await ImageFixture.with { node in
            let registry = RegistryClient(configuration: RegistryConfiguration(), logger: Logger(label: "test"))
            let source = try HTTPSource(
                content: node.content, snapshots: node.snapshots, cacheDirectory: node.directory + "/http",
                limits: registry.limits(for:))
            do {
                try await body(server, node, source)
            } catch {
                source.shutdown()
                throw error
            }
            source.shutdown()
        }
        try await server.stop()
    }

    private static let file = LoopbackHTTPServer.Response(
        200, headers: [("ETag", "\"1\""), ("Last-Modified", "Sun, 06 Nov 1994 08:49:37 GMT")], body: Array("data".utf8))

    @Test func `a file is downloaded once, then revalidated, and gets the requested metadata`() async throws {
        try await Self.withSource { request in
            request.header("If-None-Match") == "\"1\"" ? LoopbackHTTPServer.Response(304) : Self.file
        } _: { server, node, source in
            let attributes = try HTTPAttributes(
                attributes: [
                    "http.perm": "0640", "http.uid": "12", "http.gid": "34", "http.checksum": "",
                ].filter { !$0.value.isEmpty })
            let url = "http://\(server.host)/dir/file.txt?v=1"
            let file = try await source.resolve(url, attributes: attributes, context: OperationContext())
            let first = try await source.tree(of: file)
            #expect(try await source.resolve(url, attributes: attributes, context: OperationContext()) == file)
            let second = try await source.tree(of: file)
            #expect(first == second)
            #expect(server.requests.map { $0.header("If-None-Match") } == [nil, "\"1\""])
            #expect(server.requests.map(\.method) == ["GET", "HEAD"])
            let view = try node.snapshots.view(of: first, chargedTo: nil)
            defer { view.release() }
            #expect(try FileManager.default.contentsOfDirectory(atPath: view.path) == ["file.txt"])
            let path = view.path + "/file.txt"
            #expect(try String(contentsOfFile: path, encoding: .utf8) == "data")
            let found = try FileManager.default.attributesOfItem(atPath: path)
            #expect(found[.posixPermissions] as? Int == 0o640)
            #expect((found[.ownerAccountID] as? NSNumber)?.intValue == 12)
            #expect((found[.groupOwnerAccountID] as? NSNumber)?.intValue == 34)
            #expect(found[.modificationDate] as? Date == Date(timeIntervalSince1970: 784_111_777))
        }
    }

    @Test func `the blob of an unchanged file is read only if its layer is gone, and then verified`() async throws {
        try await Self.withSource { request in
            request.header("If-None-Match") == "\"1\"" ? LoopbackHTTPServer.Response(304) : Self.file
        } _: { server, node, source in
            func build() async throws -> (file: HTTPFile, chain: LayerChain) {
                let file = try await source.resolve(
                    "http://\(server.host)/f", attributes: HTTPAttributes(attributes: [:]), context: OperationContext())
                return (file, try await source.tree(of: file))
            }
            let first = try await build()
            try Data("date".utf8).write(to: URL(fileURLWithPath: node.content.path(of: first.file.digest)))
            #expect(try await build().chain == first.chain && server.requests.map(\.method) == ["GET", "HEAD"])
            try node.snapshots.remove(first.chain.layers[0].id)
            #expect(try await build().chain == first.chain && server.requests.map(\.method) == ["GET", "HEAD", "GET"])
        }
    }

    @Test func `a response without a body does not make a private download public`() async throws {
        try await Self.withSource { request in
            if request.header("Authorization") != nil { return Self.file }
            return LoopbackHTTPServer.Response(request.method == "GET" ? 304 : 405)
        } _: { server, _, source in
            let (url, attributes) = ("http://\(server.host)/file", try HTTPAttributes(attributes: [:]))
            let host = try #require(URL(string: url)?.host)
            for secrets in [["HTTP_AUTH_TOKEN_" + host: "token"], [:]] {
                let context = OperationContext(session: AuthenticatedSession(secrets: secrets))
                let found = try await source.identify(url, attributes: attributes, context: context, sessions: [])
                #expect(found.hadCredentials)
            }
        }
    }

    /// BuildKit 0.32 revalidates by ETag only.
    @Test func `a file without an ETag is downloaded again, whatever its time`() async throws {
        try await Self.withSource { request in
            request.header("If-Modified-Since") != nil
                ? LoopbackHTTPServer.Response(304)
                : LoopbackHTTPServer.Response(
                    200, headers: [("Last-Modified", "Sun, 06 Nov 1994 08:49:37 GMT")],
                    body: Array(UUID().uuidString.utf8))
        } _: { server, _, source in
            let (url, attributes) = ("http://\(server.host)/file", try HTTPAttributes(attributes: [:]))
            let first = try await source.resolve(url, attributes: attributes, context: OperationContext())
            #expect(try await source.resolve(url, attributes: attributes, context: OperationContext()) != first)
        }
    }

    @Test func `a wrong checksum is rejected, and a cached matching one needs no request`() async throws {
        try await Self.withSource { _ in
            Self.file
        } _: { server, _, source in
            let url = "http://\(server.host)/file"
            let wrong = try HTTPAttributes(attributes: ["http.checksum": Digest.of([]).description])
            let error = await #expect(throws: HTTPSourceError.self) {
                try await source.resolve(url, attributes: wrong, context: OperationContext())
            }
            #expect(error?.description.contains("digest mismatch for \(url)") == true)
            let right = try HTTPAttributes(attributes: ["http.checksum": Digest.of("data".utf8).description])
            _ = try await source.resolve(url, attributes: right, context: OperationContext())
            #expect(server.requests.count == 1)
        }
    }

    @Test func `a file is hashed with the suffix that a signature requires`() async throws {
        try await Self.withSource { _ in
            Self.file
        } _: { server, _, source in
            let file = try await source.resolve(
                "http://\(server.host)/file", attributes: HTTPAttributes(attributes: [:]), context: OperationContext())
            let hash = try await source.hash(of: file, as: SuffixedHash.Request(.sha256, suffix: Array("base".utf8)))
            #expect(hash == SuffixedHash(text: "\(Digest.of("database".utf8))", suffix: Array("base".utf8)))
        }
    }

    @Test func `a resolved URL stays fixed for the rest of the session only`() async throws {
        let count = Mutex(0)
        try await Self.withSource { _ in
            let number = count.withLock { count in
                count += 1
                return count
            }
            return LoopbackHTTPServer.Response(200, headers: [("ETag", "\"\(number)\"")], body: Array("\(number)".utf8))
        } _: { server, _, source in
            let attributes = try HTTPAttributes(attributes: [:])
            let url = "http://\(server.host)/file"
            let (first, second) = (AuthenticatedSession(), AuthenticatedSession())
            for (session, expected) in [(first, "1"), (first, "1"), (second, "3"), (first, "1")] {
                let context = OperationContext(session: session)
                let file = try await source.resolve(url, attributes: attributes, context: context)
                #expect(file.digest == Digest.of(expected.utf8))
            }
            #expect(server.requests.map(\.method) == ["GET", "HEAD", "GET"])
        }
    }

    @Test func `sessions that share a download all see the same content`() async throws {
        try await Self.withSource { _ in
            Self.file
        } _: { server, _, source in
            let attributes = try HTTPAttributes(attributes: [:])
            let url = "http://\(server.host)/file"
            let (first, second) = (AuthenticatedSession(), AuthenticatedSession())
            // Shared work has a new session in its context each time.
            for sessions in [[first], [second, first], [second]] {
                _ = try await source.resolve(
                    url, attributes: attributes, context: OperationContext(session: AuthenticatedSession()),
                    sessions: sessions)
            }
            #expect(server.requests.map(\.method) == ["GET"])
        }
    }

    @Test func `a file with different metadata is downloaded again, except within a session`() async throws {
        try await Self.withSource { _ in
            Self.file
        } _: { server, _, source in
            let url = "http://\(server.host)/file"
            let session = AuthenticatedSession()
            for context in [OperationContext(session: session), OperationContext(session: session), OperationContext()]
            {
                for attributes in [[:], ["http.filename": "bar"]] as [[String: String]] {
                    let file = try await source.resolve(
                        url, attributes: try HTTPAttributes(attributes: attributes), context: context)
                    #expect(file.filename == attributes["http.filename"] ?? "file")
                    #expect(file.modified == 784_111_777)
                }
            }
            #expect(server.requests.map(\.method) == ["GET", "HEAD", "GET"])
            #expect(server.requests.last?.header("If-None-Match") == nil)
        }
    }

    @Test func `a server without HEAD support is revalidated by a conditional GET`() async throws {
        try await Self.withSource { request in
            if request.method == "HEAD" { return LoopbackHTTPServer.Response(405) }
            return request.header("If-None-Match") == "\"1\"" ? LoopbackHTTPServer.Response(304) : Self.file
        } _: { server, _, source in
            let attributes = try HTTPAttributes(attributes: [:])
            let url = "http://\(server.host)/file"
            for _ in 0..<2 {
                let file = try await source.resolve(url, attributes: attributes, context: OperationContext())
                #expect(file.digest == Digest.of("data".utf8))
                #expect(file.modified == 784_111_777)
            }
            #expect(server.requests.map(\.method) == ["GET", "HEAD", "GET"])
        }
    }

    @Test func `previewing a URL with a checksum returns that digest without a request`() async throws {
        try await Self.withSource { _ in
            Self.file
        } _: { server, _, source in
            let url = "http://\(server.host)/file"
            let wanted = Digest.of("data".utf8)
            let pinned = try HTTPAttributes(attributes: ["http.checksum": wanted.description])
            let file = try await source.preview(url, attributes: pinned, context: OperationContext())
            #expect(file == HTTPFile(digest: wanted, filename: "file", mode: 0o600))
            #expect(server.requests.isEmpty)
            let free = try await source.preview(
                url, attributes: try HTTPAttributes(attributes: [:]), context: OperationContext())
            #expect(free.modified == 784_111_777)
        }
    }

    @Test func `a missing auth secret is reported by name`() async throws {
        try await Self.withSource { _ in
            Self.file
        } _: { server, _, source in
            let attributes = try HTTPAttributes(attributes: ["http.authheadersecret": "key"])
            let error = await #expect(throws: HTTPSourceError.self) {
                _ = try await source.resolve(
                    "http://\(server.host)/file", attributes: attributes,
                    context: OperationContext(session: AuthenticatedSession()))
            }
            #expect(error?.description.hasPrefix("failed to retrieve HTTP auth secret key") == true)
            #expect(server.requests.isEmpty)
        }
    }

    @Test func `an authenticated download is not shared with a build that only knows its digest`() async throws {
        try await Self.withSource { request in
            request.header("Authorization") == "Bearer word" ? Self.file : LoopbackHTTPServer.Response(401)
        } _: { server, _, source in
            let attributes = try HTTPAttributes(attributes: ["http.checksum": Digest.of("data".utf8).description])
            let url = "http://\(server.host)/file"
            let known = OperationContext(session: AuthenticatedSession(secrets: ["HTTP_AUTH_TOKEN_127.0.0.1": "word"]))
            _ = try await source.resolve(url, attributes: attributes, context: known)
            let error = await #expect(throws: HTTPSourceError.self) {
                _ = try await source.resolve(
                    url, attributes: attributes, context: OperationContext(session: AuthenticatedSession()))
            }
            #expect(error?.description.hasPrefix("invalid response status 401 (Unauthorized)") == true)
        }
    }

    private static func context(in scope: String, token: String? = nil) throws -> OperationContext {
        var build = BuildIdentity(id: BuildID("build"))
        build.scope = try #require(CacheScope(scope))
        let secrets = token.map { ["HTTP_AUTH_TOKEN_127.0.0.1": $0] } ?? [:]
        return OperationContext(session: AuthenticatedSession(secrets: secrets), build: build)
    }

    @Test func `an ETag neither reveals nor replaces the download of another scope`() async throws {
        try await Self.withSource { request in
            let body = Array((request.header("Authorization") ?? "public").utf8)
            return request.header("If-None-Match") == nil
                ? LoopbackHTTPServer.Response(200, headers: [("ETag", "1")], body: body)
                : LoopbackHTTPServer.Response(304)
        } _: { server, _, source in
            let clients: [(scope: String, token: String?)] = [
                ("a/evil", "evil"), ("a", "a"), ("a/pr", nil), ("b", "b"), ("", nil), ("a", "a"),
            ]
            for (scope, token) in clients {
                let file = try await source.resolve(
                    "http://\(server.host)/file", attributes: try HTTPAttributes(attributes: [:]),
                    context: try Self.context(in: scope, token: token))
                #expect(file.digest == Digest.of((token.map { "Bearer " + $0 } ?? "public").utf8), "\(scope)")
            }
        }
    }

    @Test func `a checksum needs no request only if the scope or an ancestor has the public download`() async throws {
        try await Self.withSource { _ in
            Self.file
        } _: { server, _, source in
            let attributes = try HTTPAttributes(attributes: ["http.checksum": Digest.of("data".utf8).description])
            for (scope, requests) in [("a", 1), ("a/pr", 1), ("b", 2), ("", 3), ("c", 3)] {
                _ = try await source.resolve(
                    "http://\(server.host)/file", attributes: attributes, context: try Self.context(in: scope))
                #expect(server.requests.count == requests, "\(scope)")
            }
        }
    }

    @Test func `a checksum does not bypass the egress lists`() async throws {
        try await Self.withSource { _ in
            Self.file
        } _: { server, _, source in
            let attributes = try HTTPAttributes(attributes: ["http.checksum": Digest.of("data".utf8).description])
            func resolve(in scope: String, _ egress: [EgressRules]) async throws {
                var context = try Self.context(in: scope)
                context.build?.egress = egress
                _ = try await source.resolve("http://\(server.host)/file", attributes: attributes, context: context)
            }
            try await resolve(in: "a", [])
            let error = await #expect(throws: HTTPSourceError.self) {
                try await resolve(in: "a/pr", [EgressRules(allow: ["other.test"])])
            }
            #expect(error?.description.contains("egress-allow") == true)
            try await resolve(in: "a/pr", [EgressRules(allow: ["127.0.0.1"])])
            #expect(server.requests.map(\.method) == ["GET", "HEAD"])
        }
    }

    @Test func `without loopback, no name is known to be allowed before a request`() {
        let registry = RegistryClient(configuration: RegistryConfiguration(), logger: Logger(label: "test"))
        defer { registry.shutdown() }
        for allowsLoopback in [true, false] {
            let limits = registry.limits(in: .root, egress: [EgressRules(allowsLoopback: allowsLoopback)])
            #expect(limits.maySkipRequest(to: "http://files.test/file") == allowsLoopback)
        }
    }

    @Test func `the validators of many scopes take a bounded number of files`() throws {
        let directory = NSTemporaryDirectory() + "peerbuild-downloads-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: directory) }
        let (cache, key) = (try HTTPSourceCache(directory: directory, entriesMax: 4), Digest.of([1]))
        for number in 0..<20 {
            try cache.store(HTTPSourceCache.Entry(digest: key), for: key, in: try #require(CacheScope("s\(number)")))
        }
        #expect(try FileManager.default.contentsOfDirectory(atPath: directory).count == 8)
    }

    /// A client with some secrets.
    private final class AuthenticatedSession: StepSession {
        private struct NotServed: Error {}
        private let secrets: [String: String]

        init(secrets: [String: String] = [:]) { self.secrets = secrets }

        func secret(_ id: String) async throws -> [UInt8]? { secrets[id].map { Array($0.utf8) } }
        func credentials(forHost host: String) async throws -> RegistryCredentials? { nil }
        func connectSSHAgent(_ id: String) async throws -> any ByteDuplex { throw NotServed() }
        func hasSSHAgent(_ id: String) async throws -> Bool { false }
    }

    @Test func `a missing file is reported with its URL and status`() async throws {
        try await Self.withSource { _ in
            LoopbackHTTPServer.Response(404)
        } _: { server, _, source in
            let url = "http://\(server.host)/file"
            let error = await #expect(throws: HTTPSourceError.self) {
                try await source.resolve(
                    url, attributes: try HTTPAttributes(attributes: [:]), context: OperationContext())
            }
            #expect(error?.description == "invalid response status 404 (Not Found) for \(url)")
        }
    }
}
