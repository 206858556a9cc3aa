import Admission
import HTTP
import RegistryFixtures
import Synchronization
import Testing

@Suite struct HTTPClientTests {
    private static let limits = HTTPLimits(
        connectTimeout: .seconds(5), responseTimeout: .milliseconds(300), idleTimeout: .milliseconds(300),
        noticeDelay: .milliseconds(1))

    private static func with(
        limits: HTTPLimits = HTTPLimits(),
        _ answer: @escaping @Sendable (LoopbackHTTPServer.Request) -> LoopbackHTTPServer.Response,
        _ body: (LoopbackHTTPServer, HTTPClient) async throws -> Void
    ) async throws {
        let server = try await LoopbackHTTPServer.start(answer)
        let client = HTTPClient(limits: limits)
        do {
            try await body(server, client)
        } catch {
            client.shutdown()
            try await server.stop()
            throw error
        }
        client.shutdown()
        try await server.stop()
    }

    /// Returns bytes that do not repeat.
    private static func pattern(_ count: Int) -> [UInt8] {
        (0..<count / 8).map { UInt64($0) &* 0x9e37_79b9_7f4a_7c15 }.withUnsafeBytes { Array($0) }
    }

    private static func bytes(of answer: HTTPResponse) async throws -> [UInt8] {
        try await answer.body.reduce(into: []) { $0 += $1 }
    }

    @Test func `oversized headers end a request, and a URL cannot contain a NUL`() async throws {
        let headers = (0..<33).map { ("X-Marker-\($0)", String(repeating: "a", count: 8 << 10)) }
        try await Self.with { _ in
            LoopbackHTTPServer.Response(200, headers: headers)
        } _: { server, client in
            let error = await #expect(throws: HTTPError.self) {
                try await client.send(HTTPRequest(url: "http://\(server.host)/"))
            }
            #expect(error?.description.contains("headers exceed") == true)
        }
        #expect(HTTPAddress("http://a\0b/") == nil)
    }

    @Test func `bodies that are read into memory add up in their share`() async throws {
        try await Self.with { _ in
            LoopbackHTTPServer.Response(200, body: Self.pattern(400))
        } _: { server, client in
            let pool = ResourcePool(of: "bytes", capacity: 700)
            let charge = pool.share(of: Account(team: "a")).charge()
            func read() async throws -> [UInt8]? {
                let response = try await client.send(HTTPRequest(url: "http://\(server.host)/"))
                return try await DocumentMemory.charging(charge) { try await response.bytes(upTo: 400) }
            }
            let first = try await read()
            #expect(first?.count == 400)
            await #expect(throws: ShareExceeded.self) { try await read() }
        }
    }

    @Test func `a redirect is followed without sending credentials to another host`() async throws {
        let body = Array("moved".utf8)
        try await Self.with { _ in
            LoopbackHTTPServer.Response(200, body: body)
        } _: { other, _ in
            try await Self.with { request in
                let location =
                    request.target == "/away" ? "http://\(other.host)/file" : request.target == "/near" ? "/file" : nil
                guard let location else { return LoopbackHTTPServer.Response(200, body: body) }
                return LoopbackHTTPServer.Response(302, headers: [("Location", location)], body: [1])
            } _: { server, client in
                for path in ["/away", "/near"] {
                    var request = HTTPRequest(url: "http://\(server.host)\(path)")
                    request.set("Authorization", "Basic secret")
                    let answer = try await client.send(request)
                    #expect(answer.status == 200)
                    #expect(try await Self.bytes(of: answer) == body)
                }
                #expect(other.requests.map { $0.header("Authorization") } == [nil])
                #expect(server.requests.allSatisfy { $0.header("Authorization") == "Basic secret" })
                #expect(server.requests.map(\.target) == ["/away", "/near", "/file"])
            }
        }
    }

    @Test(arguments: [-1, 0, 5])
    func `a stalled server causes a waiting notice and then a timeout`(after: Int) async throws {
        try await Self.with(limits: Self.limits) { _ in
            LoopbackHTTPServer.Response(200, body: [UInt8](repeating: 1, count: 10), silentAfter: after)
        } _: { server, client in
            let notices = Mutex<[String]>([])
            var request = HTTPRequest(url: "http://\(server.host)/")
            request.waiting = { text, isOver in notices.withLock { $0.append("\(text) \(isOver)") } }
            let failure = await #expect(throws: HTTPError.self) {
                _ = try await Self.bytes(of: try await client.send(request))
            }
            #expect(failure?.kind == .timedOut)
            #expect(notices.withLock(\.self).contains("waiting for \(server.host) false"))
        }
    }

    /// AWS WAF's core rule set refuses requests without one (`NoUserAgent_HEADER`).
    @Test(arguments: [nil, "own"]) func `every request has one user agent`(own: String?) async throws {
        try await Self.with { _ in
            LoopbackHTTPServer.Response(200)
        } _: { server, client in
            var request = HTTPRequest(url: "http://\(server.host)/")
            if let own { request.set("User-Agent", own) }
            _ = try await client.send(request)
            #expect(server.requests.map { $0.header("User-Agent") } == [own ?? "peerbuild"])
        }
    }

    @Test func `a header with a line break is not sent`() async throws {
        try await Self.with { _ in
            LoopbackHTTPServer.Response(200)
        } _: { server, client in
            var request = HTTPRequest(url: "http://\(server.host)/")
            request.set("User-Agent", "a\r\nb")
            await #expect(throws: HTTPError.self) { _ = try await client.send(request) }
            #expect(server.requests.isEmpty)
        }
    }

    @Test func `a body larger than the receive buffer arrives completely`() async throws {
        let body = Self.pattern(4_000_000)
        try await Self.with(limits: Self.limits) { _ in
            LoopbackHTTPServer.Response(200, body: body)
        } _: { server, client in
            let answer = try await client.send(HTTPRequest(url: "http://\(server.host)/"))
            // A slow reader must not trigger the idle timeout.
            try await Task.sleep(for: Self.limits.idleTimeout * 3)
            #expect(try await Self.bytes(of: answer) == body)
        }
    }

    @Test func `a redirected upload is resent from the start`() async throws {
        let body = Self.pattern(2_000_000)
        try await Self.with { request in
            request.target == "/here"
                ? LoopbackHTTPServer.Response(201)
                : LoopbackHTTPServer.Response(307, headers: [("Location", "/here")])
        } _: { server, client in
            let request = HTTPRequest("PUT", url: "http://\(server.host)/there", body: HTTPBody(body))
            let answer = try await client.send(request)
            #expect(answer.status == 201)
            #expect(server.requests.last?.body == body)
        }
    }

    @Test func `cancelling a task cancels its request`() async throws {
        try await Self.with { _ in
            LoopbackHTTPServer.Response(200, silentAfter: -1)
        } _: { server, client in
            await withTaskGroup(of: Void.self) { group in
                group.addTask {
                    await #expect(throws: CancellationError.self) {
                        try await client.send(HTTPRequest(url: "http://\(server.host)/"))
                    }
                }
                while server.requests.isEmpty { try? await Task.sleep(for: .milliseconds(2)) }
                group.cancelAll()
            }
        }
    }

    @Test func `gzip content encoding is decoded, but x-gzip is not`() async throws {
        // `printf data | gzip -n`
        let packed: [UInt8] = [
            0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3, 0x4b, 0x49, 0x2c, 0x49, 4, 0, 0x63, 0xf3, 0xf3, 0xad, 4, 0, 0, 0,
        ]
        try await Self.with { request in
            LoopbackHTTPServer.Response(
                200, headers: [("Content-Encoding", String(request.target.dropFirst()))], body: packed)
        } _: { server, client in
            for (encoding, expected) in [("gzip", Array("data".utf8)), ("x-gzip", packed)] {
                var request = HTTPRequest(url: "http://\(server.host)/\(encoding)")
                request.acceptsGzip = true
                let answer = try await client.send(request)
                #expect(try await Self.bytes(of: answer) == expected)
            }
            #expect(server.requests.first?.header("Accept-Encoding") == "gzip")
        }
    }
}
